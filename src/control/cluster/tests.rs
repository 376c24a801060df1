use std::fs;

use conf::source::Watcher;

use super::*;

/// Loads `manifest` into `view` as the initial sync.
fn sync(view: &mut ClusterView, cx: &mut Context, manifest: &str) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("objects.yaml"), manifest).unwrap();
    let (watcher, first) = Watcher::start(dir.path(), |_| {}).unwrap();
    view.set_directory(cx, watcher.directory(), first);
    view.reconcile(cx, None);
}

#[test]
fn pod_traffic_is_denied_until_the_first_sync() {
    let mut cx = Context::for_test();
    let mut view = ClusterView::new(&cx, 1, Instant::now());
    view.reconcile(&mut cx, None);
    assert_eq!((view.policies().enforcement(), view.policies().len()), (Enforcement::On, 0));

    cx.dirty.tables = false;
    sync(&mut view, &mut cx, "");
    assert_eq!(view.policies().enforcement(), Enforcement::Off);
    assert!(cx.dirty.tables && cx.dirty.host);
}

#[test]
fn dns_server_gets_a_new_address_before_the_tables_are_published() {
    let mut cx = Context::for_test();
    let mut view = ClusterView::new(&cx, 1, Instant::now());
    let service = "{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system}, \
                   spec: {clusterIP: 10.96.0.53, ports: [{port: 53, protocol: UDP}]}}";
    sync(&mut view, &mut cx, service);
    assert_eq!(*view.dns_addresses().borrow(), [IpAddr::from([10, 96, 0, 53])]);
    assert!(cx.dirty.tables, "publishing is still pending");
}
