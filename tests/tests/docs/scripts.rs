//! The tutorial, README's recording, the recipe for live updates and the released manual: runs the Python tests of this folder.

use bruit_tests::{
    needs::{Need, lacks},
    script::python,
};

const TUTORIAL: &[Need] = &[Need::Python, Need::JavaScript, Need::Namespaces];

#[test]
fn the_recipe_for_live_updates_in_a_browser() {
    python(&["docs/live_updates.py"], &[Need::Browser, Need::Namespaces]);
}

#[test]
fn the_whole_tutorial_in_python() {
    python(&["docs/tutorial.py", "Python"], TUTORIAL);
}

#[test]
fn the_tutorial_in_typescript_and_rust() {
    python(&["docs/tutorial.py", "TypeScript", "Rust"], TUTORIAL);
}

#[test]
fn the_tutorial_in_go() {
    if !lacks(&[Need::Python, Need::Program("go")]) {
        python(&["docs/tutorial.py", "Go"], TUTORIAL);
    }
}

#[test]
fn the_recording_of_readme_can_be_remade() {
    python(&["docs/recording.py"], &[Need::Namespaces]);
}

#[test]
fn the_released_manual_in_python() {
    python(&["docs/released.py", "Python"], &[Need::Python, Need::Namespaces]);
}

#[test]
fn the_released_manual_in_django() {
    python(&["docs/released.py", "Django"], &[Need::Django, Need::Namespaces]);
}

#[test]
fn the_released_manual_in_typescript() {
    python(&["docs/released.py", "TypeScript"], &[Need::JavaScript, Need::Namespaces]);
}

#[test]
fn the_released_manual_without_our_clients() {
    python(&["docs/released.py", "WithoutOurClients"], &[Need::Python, Need::JavaScript, Need::Namespaces]);
}
