"""Builds the generated Java clients and the Java hub, with the libraries in `maven.lock`.

The first use downloads the libraries. Each function returns the command that runs its program.
"""

import shutil
from pathlib import Path

from servers.maven import JAVA_OPTIONS, download_artifact, download_dependencies
from servers.server_folder import install_packages, run_program, servers_root

GENERATOR = "org.openapitools", "openapi-generator-cli", "7.27.0"
HUB_PROJECT = Path(__file__).resolve().parents[2] / "examples/java-hub"


def build_client(document, folder):
    """Generate a client with the generator's defaults, and compile it with `ClientDriver`."""
    (jar,) = download_artifact(_locate_packages(), *GENERATOR, single_file="jar").iterdir()
    options = "generate", "-g", "java", "-i", document, "-o", folder
    run_program("the generator failed", ["java", *JAVA_OPTIONS, "-jar", jar, *options])
    shutil.copy(Path(__file__).with_name("ClientDriver.java"), folder / "src/main/java")
    return _compile(folder, folder / "classes", "ClientDriver")


def build_hub(folder):
    return _compile(HUB_PROJECT, folder / "classes", "hub.Hub")


def _compile(project, classes, main_class):
    if shutil.which("javac") is None:
        install_packages("openjdk-17-jdk-headless")
    libraries = download_dependencies(_locate_packages(), project / "pom.xml")
    class_path = f"{classes}:{libraries}/*"
    compiler = "javac", *(f"-J{option}" for option in JAVA_OPTIONS), "-encoding", "UTF-8"
    sources = (project / "src/main/java").rglob("*.java")
    options = "-parameters", "-cp", class_path, "-d", classes
    run_program(f"{project} does not compile", [*compiler, *options, *sources])
    return ["java", *JAVA_OPTIONS, "-cp", class_path, main_class]


def _locate_packages():
    return servers_root(None) / "packages"
