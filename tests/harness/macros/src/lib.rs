//! The `#[test]` attribute of the `harness` crate.

use proc_macro::{TokenStream, TokenTree};

/// Registers a function as a test.
///
/// # Panics
/// At compile time, if the item is not a function or has an attribute that only libtest supports.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, mut item: TokenStream) -> TokenStream {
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
            ::harness::Test {{ path: concat!(module_path!(), \"::{name}\"), run: {name} }}
        }}"
    );
    item.extend(registration.parse::<TokenStream>().expect("the registration is valid Rust"));
    item
}
