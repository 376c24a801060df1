//! One test for each file in `tables/`.

macro_rules! tables {
    ($($name:ident),* $(,)?) => {
        pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                crate::runner::run(stringify!($name));
            }
        )*
    };
}

tables!(
    affinity,
    backend_tls,
    backends,
    basic_auth,
    bodies,
    canary,
    client_certificates,
    compression,
    configmap,
    configmap_access,
    configmap_defaults,
    cors,
    error_pages,
    external_auth,
    foreign,
    foreign_ignored,
    forwarding,
    gateway_filters,
    gateway_logins,
    gateway_matches,
    gateway_status,
    gateway_tls,
    headers,
    http1_requests,
    http1_responses,
    http2,
    logins,
    passthrough,
    rate_limits,
    redirects,
    retries,
    rewrites,
    routing,
    snippets,
    source_ranges,
    tls,
    unsupported,
    variables,
);
