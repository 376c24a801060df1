use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use conf::source::Watcher;
use vswitch::policy::Enforcement;

use super::*;

/// Loads `manifest` into `view` as the initial sync.
fn sync(view: &mut ClusterView, cx: &mut Context, manifest: &str) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("objects.yaml"), manifest).unwrap();
    let (watcher, first) = Watcher::start(dir.path(), |_| {}).unwrap();
    view.set_directory(cx, watcher.directory(), first, Vec::new());
    reconcile(view, cx);
}

fn reconcile(view: &mut ClusterView, cx: &mut Context) {
    let dir = tempfile::tempdir().unwrap();
    view.reconcile(cx, &Ipam::open(&dir.path().join("pods.json")).unwrap(), None, &BTreeSet::new());
}

#[test]
fn pod_traffic_is_denied_until_the_first_sync() {
    let mut cx = Context::for_test();
    let mut view = ClusterView::new(&cx, None, 1, Instant::now());
    reconcile(&mut view, &mut cx);
    assert_eq!((view.policies().enforcement(), view.policies().len()), (Enforcement::On, 0));

    sync(&mut view, &mut cx, "");
    assert_eq!(view.policies().enforcement(), Enforcement::Off);
}

#[test]
fn dns_server_gets_a_new_address_before_the_tables_are_published() {
    let mut cx = Context::for_test();
    let mut view = ClusterView::new(&cx, None, 1, Instant::now());
    let service = "{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system}, \
                   spec: {clusterIP: 10.96.0.53, ports: [{port: 53, protocol: UDP}]}}";
    sync(&mut view, &mut cx, service);
    assert_eq!(*view.dns_addresses().borrow(), [IpAddr::from([10, 96, 0, 53])]);
}

#[test]
fn directory_that_cannot_be_read_whole_does_not_count_as_empty() {
    let damages: [fn(&Path); 5] = [
        |root| fs::write(root, "not a directory").unwrap(),
        |root| symlink("missing", root).unwrap(),
        |root| fs::create_dir_all(root.join(["d"; 20].join("/"))).unwrap(),
        |root| fs::create_dir(root).and_then(|()| symlink("missing", root.join("a.yaml"))).unwrap(),
        |root| {
            let file = fs::create_dir(root).and_then(|()| fs::File::create(root.join("a.yaml")));
            file.unwrap().set_len(conf::cluster::parse::FILE_LEN_MAX as u64 + 1).unwrap();
        },
    ];
    let start = |damage: fn(&Path)| {
        let (dir, mut cx) = (tempfile::tempdir().unwrap(), Context::for_test());
        let mut view = ClusterView::new(&cx, None, 1, Instant::now());
        damage(&dir.path().join("manifests"));
        let (watcher, first) = Watcher::start(dir.path().join("manifests"), |_| {}).unwrap();
        view.set_directory(&mut cx, watcher.directory(), first, Vec::new());
        (view.is_synced(), cx.diagnostics.problems.into_values().collect::<String>())
    };
    for (ix, damage) in damages.into_iter().enumerate() {
        let (is_synced, problems) = start(damage);
        assert!(!is_synced && problems.contains("pod traffic is denied"), "{ix}: {problems}");
    }
    assert_eq!(start(|_| {}), (true, String::new()), "a missing directory has no objects");
}
