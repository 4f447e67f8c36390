use tombolo_test_seams::count_only_idle_time;

use super::*;

const EXPORT: &str = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: NAME, namespace: shop}\n";

fn export(name: &str) -> String {
    EXPORT.replace("NAME", name)
}

/// Like [`wait_for`], but the directory may be missing meanwhile.
async fn wait_for_existing(events: &mut mpsc::Receiver<PlatformEvent>, wanted: &[&str]) {
    let wait = async {
        loop {
            let event = events.recv().await.expect("the task runs");
            if let PlatformEvent::Manifests(manifests) = event
                && manifests
                    .exports
                    .keys()
                    .map(|key| key.name.to_string())
                    .eq(wanted.iter().copied())
            {
                return;
            }
        }
    };
    timeout(Duration::from_secs(10), wait)
        .await
        .expect("the change is noticed before the next rescan");
}

/// Waits until the exports are `wanted`. Every state before that must pass `allowed`.
async fn wait_for(
    events: &mut mpsc::Receiver<PlatformEvent>,
    wanted: &[&str],
    allowed: impl Fn(&[String]) -> bool,
) {
    let wait = async {
        loop {
            match events.recv().await.expect("the task runs") {
                PlatformEvent::Manifests(manifests) => {
                    let names: Vec<String> =
                        manifests.exports.keys().map(|key| key.name.to_string()).collect();
                    assert!(allowed(&names), "saw {names:?}");
                    if names == wanted {
                        return;
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    };
    timeout(Duration::from_secs(10), wait)
        .await
        .expect("the change is noticed before the next rescan");
}

fn start(directory: &Path) -> mpsc::Receiver<PlatformEvent> {
    count_only_idle_time();

    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(follow(
        directory.to_owned(),
        directory.join("absent/policies.json"),
        sender,
        Seams::host(),
    ));
    receiver
}

#[tokio::test]
async fn created_changed_and_deleted_files_are_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    fs::write(at("a.yaml"), export("a")).unwrap();
    fs::write(at("notes.txt"), export("ignored")).unwrap();
    let mut events = start(directory.path());
    wait_for(&mut events, &["a"], |_| true).await;
    fs::write(at("b.yml"), export("b")).unwrap();
    wait_for(&mut events, &["a", "b"], |_| true).await;
    fs::write(at(".b.yml.new"), export("c")).unwrap();
    fs::rename(at(".b.yml.new"), at("b.yml")).unwrap();
    wait_for(&mut events, &["a", "c"], |names| names.contains(&"a".to_owned())).await;
    fs::remove_file(at("a.yaml")).unwrap();
    wait_for(&mut events, &["c"], |_| true).await;
}

#[tokio::test]
async fn empty_directory_gives_empty_manifests() {
    let directory = tempfile::tempdir().unwrap();
    wait_for(&mut start(directory.path()), &[], |_| true).await;
}

#[tokio::test]
async fn file_written_in_parts_is_read_completely() {
    use std::io::Write;
    let directory = tempfile::tempdir().unwrap();
    let mut events = start(directory.path());
    wait_for(&mut events, &[], |_| true).await;
    let mut file = fs::File::create(directory.path().join("a.yaml")).unwrap();
    for part in [&export("a"), "---\n", &export("b")] {
        for bytes in part.as_bytes().chunks(40) {
            file.write_all(bytes).unwrap();
            tokio::task::yield_now().await;
        }
    }
    drop(file);
    wait_for(&mut events, &["a", "b"], |_| true).await;
}

#[tokio::test]
async fn truncated_or_invalid_file_withdraws_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("all.yaml");
    let two = format!("{}---\n{}", export("a"), export("b"));
    fs::write(&path, &two).unwrap();
    let mut events = start(directory.path());
    wait_for(&mut events, &["a", "b"], |_| true).await;
    let mut next = async || match events.recv().await.expect("the task runs") {
        PlatformEvent::Manifests(manifests) => {
            let names: Vec<String> = manifests.exports.keys().map(|key| key.name.to_string()).collect();
            (names, manifests.errors.len())
        }
        other => panic!("{other:?}"),
    };
    let both = vec!["a".to_owned(), "b".to_owned()];
    fs::write(&path, "").unwrap();
    assert_eq!(
        next().await,
        (both.clone(), 1),
        "an empty file may be half written"
    );
    fs::write(&path, two.replace("name: b", "name: B_b")).unwrap();
    let (names, errors) = next().await;
    assert_eq!(
        (names, errors > 1),
        (both.clone(), true),
        "the error is reported, and the export stays"
    );
    fs::write(&path, format!("{}---\n{}", export("C_c"), export("d"))).unwrap();
    let three = ["a", "b", "d"].map(str::to_owned).to_vec();
    assert_eq!(next().await.0, three, "the new export is added despite the error");
    fs::write(&path, "").unwrap();
    assert_eq!(next().await.0, three, "the new export stays like the others");
    fs::write(&path, export("b")).unwrap();
    assert_eq!(
        next().await,
        (vec!["b".to_owned()], 0),
        "a removed export is withdrawn"
    );
    fs::remove_file(&path).unwrap();
    assert_eq!(next().await, (vec![], 0));
}

#[tokio::test]
async fn missing_directory_is_reported_and_read_once_it_exists() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("manifests");
    let mut events = start(&directory);
    match events.recv().await.unwrap() {
        PlatformEvent::Unreadable { reason } => {
            assert!(
                reason.contains("create it, or correct agent.manifests"),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
    fs::create_dir(&directory).unwrap();
    let wait = async {
        loop {
            if let PlatformEvent::Manifests(_) = events.recv().await.unwrap() {
                return;
            }
        }
    };
    timeout(Duration::from_secs(10), wait)
        .await
        .expect("the new directory is read");
}

/// As git-sync does, and many deployment scripts.
#[tokio::test]
async fn turned_link_is_noticed() {
    use std::os::unix::fs::symlink;
    let parent = tempfile::tempdir().unwrap();
    let at = |name: &str| parent.path().join(name);
    for name in ["a", "b", "c"] {
        fs::create_dir_all(at(name).join("manifests")).unwrap();
        fs::write(at(name).join("manifests/x.yaml"), export(name)).unwrap();
    }
    symlink("a", at("current")).unwrap();
    let mut events = start(&at("current/manifests"));
    wait_for(&mut events, &["a"], |_| true).await;
    for name in ["b", "c"] {
        symlink(name, at("next")).unwrap();
        fs::rename(at("next"), at("current")).unwrap();
        wait_for(&mut events, &[name], |_| true).await;
    }
    fs::write(at("c/manifests/y.yaml"), export("d")).unwrap();
    wait_for(&mut events, &["c", "d"], |_| true).await;
}

#[tokio::test]
async fn changed_file_behind_a_link_is_noticed() {
    let parent = tempfile::tempdir().unwrap();
    let at = |name: &str| parent.path().join(name);
    fs::create_dir(at("manifests")).unwrap();
    fs::create_dir(at("shared")).unwrap();
    fs::write(at("shared/x.yaml"), export("a")).unwrap();
    std::os::unix::fs::symlink("../shared/x.yaml", at("manifests/x.yaml")).unwrap();
    let mut events = start(&at("manifests"));
    wait_for(&mut events, &["a"], |_| true).await;
    fs::write(at("shared/x.yaml"), export("b")).unwrap();
    wait_for(&mut events, &["b"], |_| true).await;
    for name in ["c", "d"] {
        fs::write(at("shared/new"), export(name)).unwrap();
        fs::rename(at("shared/new"), at("shared/x.yaml")).unwrap();
        wait_for(&mut events, &[name], |_| true).await;
    }
}

#[tokio::test]
async fn replaced_directory_is_noticed() {
    let parent = tempfile::tempdir().unwrap();
    let at = |name: &str| parent.path().join(name);
    let create = |path: &Path, name: &str| {
        fs::create_dir(path).unwrap();
        fs::write(path.join("x.yaml"), export(name)).unwrap();
    };
    create(&at("manifests"), "a");
    let mut events = start(&at("manifests"));
    wait_for(&mut events, &["a"], |_| true).await;
    for name in ["b", "c"] {
        create(&at("next"), name);
        fs::rename(at("manifests"), at(&format!("before-{name}"))).unwrap();
        fs::rename(at("next"), at("manifests")).unwrap();
        wait_for_existing(&mut events, &[name]).await;
    }
}

#[test]
fn only_a_readable_file_has_a_stamp() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.yaml");
    fs::write(&path, "a").unwrap();
    let (stamp, content) = read_consistent(&path);
    assert!(stamp.is_some());
    assert_eq!(content, Ok(b"a".to_vec()));
    fs::remove_file(&path).unwrap();
    let (stamp, content) = read_consistent(&path);
    assert!(stamp.is_none() && content.is_err());
}

#[tokio::test]
async fn policies_of_an_invalid_file_survive_restarts_until_it_is_valid_or_deleted() {
    const DENY: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: a}, spec: {action: Deny, rules: [{}]}}";
    let directory = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.yaml");
    let broken = DENY.replace("]}}", "");
    let table = [
        (Some(DENY), 1),
        (Some(&broken), 1),
        (Some(&broken), 1),
        (Some(""), 1),
        (Some("# nothing"), 0),
        (Some(&broken), 0),
        (Some(DENY), 1),
        (None, 0),
        (Some(&broken), 0),
    ];
    for (step, (content, policies)) in table.into_iter().enumerate() {
        match content {
            Some(content) => fs::write(&path, content).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let stored = PolicyFile::open(data.path().join(POLICIES_FILE), Seams::host()).await;
        let (sender, mut events) = mpsc::channel(1);
        let process = tokio::spawn(follow_and_store(
            directory.path().to_owned(),
            stored,
            None,
            sender,
            Seams::host(),
        ));
        let Some(PlatformEvent::Manifests(manifests)) = events.recv().await else {
            panic!("the directory is readable");
        };
        assert_eq!(
            manifests.policies.len(),
            policies,
            "step {step}: {:?}",
            manifests.errors
        );
        drop(events);
        process.await.unwrap();
    }
}

#[test]
fn the_label_of_a_namespace_exports_its_services_and_survives_a_typing_error() {
    const NAMESPACE: &str = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {tombolo.io/failover: clusterset}}\n";
    let service = |name: &str, port: &str, annotations: &str| {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: shop, annotations: {{{annotations}}}}}\n\
             spec: {{ports: [{{name: {port}, port: 80}}]}}\n---\n"
        )
    };
    let services = [
        service("web", "http", ""),
        service("redis", "redis", ""),
        service("shared", "redis", "tombolo.io/failover: clusterset"),
        service("search", "http", "tombolo.io/failover: local"),
    ];
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("services.yaml"), services.concat()).unwrap();

    let mut scanner = Scanner::default();
    let mut exports_with = |namespace: &str| {
        fs::write(directory.path().join("namespace.yaml"), namespace).unwrap();
        let manifests = scanner.read_changes(directory.path()).unwrap().unwrap();
        let web = manifests
            .services
            .values()
            .find(|one| one.key.name.as_str() == "web");
        let names = Vec::from_iter(manifests.exports.keys().map(|key| key.name.as_str()));
        (
            names.join(" "),
            web.unwrap().fails_over(),
            manifests.errors.is_empty(),
        )
    };

    assert_eq!(exports_with(NAMESPACE), ("shared web".to_owned(), true, true));
    let misspelt = NAMESPACE.replace("clusterset", "yes");
    assert_eq!(exports_with(&misspelt), ("shared web".to_owned(), true, false));
    let without = NAMESPACE.replace("tombolo.io/failover: clusterset", "");
    assert_eq!(exports_with(&without), (String::new(), false, true));
}
