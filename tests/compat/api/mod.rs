//! The public Rust interface of release 0.1.2, which includes those of the earlier releases. If
//! this module compiles, the check has passed.
//!
//! It names every public path, and checks the types of fields, constants and functions. Generic
//! parameters are instantiated with a sample type, and `_` stands for a type that cannot be named
//! here. Patterns are exhaustive where a caller's may be, so a new variant or field is an error.
//! A compile error here means that a change breaks callers: restore the item or add an alias.

#![allow(dead_code, deprecated, irrefutable_let_patterns, unreachable_code)]
#![allow(unreachable_patterns, unused_imports, unused_qualifications, elided_lifetimes_in_paths)]
#![allow(let_underscore_lock, clippy::all, clippy::wildcard_enum_match_arm)]

fn any<T>() -> T {
    unreachable!("the checks are compiled, not run")
}

fn output<F: Future>(_: F) -> F::Output {
    any()
}

/// Checks a module, a trait or a type, followed by its functions and constants. `This` is the
/// type, `=>` marks an async function, and `; ..` and `; _` allow more fields and variants.
macro_rules! api {
    (@values $($name:ident $(($($input:ty),*))? $(-> $output:ty)? $(=> $awaited:ty)?
        $(= $constant:ty)?;)*) => {
        $(api!(@value $name $(($($input),*))? $(-> $output)? $(=> $awaited)? $(= $constant)?);)*
    };
    (@value $name:ident = $type:ty) => { let _: &$type = &This::$name; };
    (@value $name:ident ($($input:ty),*) -> $output:ty) => {
        let _: $output = This::$name($(any::<$input>()),*);
    };
    (@value $name:ident ($($input:ty),*) => $output:ty) => {
        let _: $output = output(This::$name($(any::<$input>()),*));
    };
    (@fields $path:path {$($field:tt: $type:ty),* $(; $rest:tt)?}) => {
        if let $path { $($field: _,)* $($rest)? } = any::<This>() {}
        $(if let $path { $field: value, .. } = &any::<This>() { let _: &$type = value; })*
    };
    (mod $($module:ident)::+; $($values:tt)*) => {
        const _: () = { fn check() { use $(::$module)+ as This; api!(@values $($values)*); } };
    };
    (trait $trait:path; $($values:tt)*) => {
        const _: () = { fn check<This: $trait>() { api!(@values $($values)*); } };
    };
    ($type:ty; struct $fields:tt $($values:tt)*) => {
        const _: () = { fn check() {
            type This = $type;
            api!(@fields This $fields);
            api!(@values $($values)*);
        } };
    };
    ($type:ty; enum {$($variant:ident $fields:tt),* $(; $other:tt)?} $($values:tt)*) => {
        const _: () = { fn check() {
            type This = $type;
            match any::<This>() { $(This::$variant { .. } => {})* $($other => {})? }
            $(api!(@fields This::$variant $fields);)*
            api!(@values $($values)*);
        } };
    };
    ($type:ty; $($values:tt)*) => {
        const _: () = { fn check() { type This = $type; api!(@values $($values)*); } };
    };
}

/// Checks that two paths name the same type.
macro_rules! same {
    ($alias:ty, $type:ty) => {
        const _: fn($alias) -> $type = |value| value;
    };
}

macro_rules! json_types {
    ($($type:ty),*) => {
        /// Every deserializable type, with a function that lists its names in JSON.
        pub(crate) const JSON_TYPES: &[(&str, fn() -> &'static [&'static str])] =
            &[$((stringify!($type), crate::serde_names::of::<$type>)),*];
    };
}

#[rustfmt::skip]
mod bench_items;
#[rustfmt::skip]
mod clusterset_items;
#[rustfmt::skip]
mod cni_items;
#[rustfmt::skip]
mod conf_items;
#[rustfmt::skip]
mod dns_items;
#[rustfmt::skip]
mod flowlog_items;
#[rustfmt::skip]
mod ipam_items;
#[rustfmt::skip]
mod lists;
#[rustfmt::skip]
mod objects_items;
#[rustfmt::skip]
mod overlay_items;
#[rustfmt::skip]
mod paths;
#[rustfmt::skip]
mod proxy_items;
#[rustfmt::skip]
mod share_items;
#[rustfmt::skip]
mod vswitch_items;
#[rustfmt::skip]
mod weft_items;

pub(crate) use lists::{GOSSIP_REFUSALS, JSON_TYPES};
