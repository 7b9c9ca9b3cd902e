//! Web frameworks, SDKs and OpenAPI tools: runs the Python tests of this folder.

use std::process::Command;

use bruit_tests::{
    libraries,
    needs::{Need, lacks},
    script::{python, run},
};

const FRAMEWORKS: &[Need] = &[Need::Python, Need::JavaScript, Need::Namespaces, Need::Program("nginx")];

/// `programs.py` imports SDKs, which have an environment of their own.
fn programs(class: &str) {
    if !lacks(&[Need::Python, Need::Namespaces]) {
        run(Command::new(libraries().join("http/bin/python")), &["http/programs.py", class]);
    }
}

#[test]
fn pushes_to_express_through_a_deploy_an_outage_and_a_crash() {
    python(&["http/frameworks.py", "Express"], FRAMEWORKS);
}

#[test]
fn pushes_to_fastapi_through_a_deploy_an_outage_and_a_crash() {
    python(&["http/frameworks.py", "FastApi"], FRAMEWORKS);
}

#[test]
fn pushes_to_flask_through_a_deploy_an_outage_and_a_crash() {
    python(&["http/frameworks.py", "Flask"], FRAMEWORKS);
}

#[test]
fn the_recipes_of_the_manual() {
    programs("Recipes");
}

#[test]
fn traces_and_events_of_real_sdks_cross_two_nodes() {
    programs("Sdks");
}

#[test]
fn generators_and_fuzzers_work_from_the_openapi_document() {
    programs("OpenApi");
}
