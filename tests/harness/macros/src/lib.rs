//! The `#[test]` attribute of the `harness` crate.

use proc_macro::{TokenStream, TokenTree};

/// Registers a function as a test. `#[test(costly)]` marks one that takes much CPU time.
///
/// # Panics
/// At compile time, if the argument is unknown, or if the item is not a function or has an attribute that
/// only libtest supports.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, mut item: TokenStream) -> TokenStream {
    let is_costly = arguments.to_string() == "costly";
    assert!(is_costly || arguments.is_empty(), "the only argument of #[test] is `costly`");

    let mut tokens = item.clone().into_iter();
    for token in tokens.by_ref().take_while(|token| token.to_string() != "fn") {
        if let TokenTree::Group(attribute) = token
            && let Some(name) = attribute.stream().into_iter().next().map(|name| name.to_string())
        {
            assert!(name != "ignore" && name != "should_panic", "#[{name}] is not supported");
        }
    }
    let name = tokens.next().expect("#[test] applies to functions");
    let registration = format!(
        "::harness::inventory::submit! {{
            ::harness::Test {{
                path: concat!(module_path!(), \"::{name}\"),
                run: {name},
                is_costly: {is_costly},
            }}
        }}"
    );
    item.extend(registration.parse::<TokenStream>().expect("the registration is valid Rust"));
    item
}
