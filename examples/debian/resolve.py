"""Asks apt's library what building each source package needs. Reads names as JSON on stdin, and prints `Answers` of apt.ts."""
import json
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile

import apt_pkg

# apt's library and apt-get both read this variable.
os.environ["DEB_BUILD_PROFILES"] = sys.argv[2]
apt_pkg.init()
cache = apt_pkg.Cache(None)
plan = apt_pkg.DepCache(cache)
records = apt_pkg.PackageRecords(cache)
sources_list = apt_pkg.SourceList()
sources_list.read_main_list()
# While a group is open, apt does not search all packages for unused ones after each change.
group = apt_pkg.ActionGroup(plan)
ARCHITECTURE = apt_pkg.config["APT::Architecture"]
further_depends = json.loads(sys.argv[3])
dependencies = {}


def marked_from(packages):
    """Returns the packages that are marked for installation, which is quicker than a search of all."""
    found = {package.id: package for package in packages}
    pending = list(found.values())
    for package in pending:
        if package.id not in dependencies:
            lists = plan.get_candidate_ver(package).depends_list
            groups = lists.get("PreDepends", []) + lists.get("Depends", [])
            targets = (version.parent_pkg for group in groups for one in group for version in one.all_targets())
            dependencies[package.id] = {target.id: target for target in targets}
        for number, target in dependencies[package.id].items():
            if number not in found and plan.marked_install(target):
                found[number] = target
                pending.append(target)
    return pending if len(pending) == plan.inst_count else [one for one in cache.packages if plan.marked_install(one)]


def providers(name, version, relation):
    name = re.sub(f":(any|native|{ARCHITECTURE})$", "", name)
    package = cache[name] if name in cache else None
    offers = [(one.ver_str, one) for one in package.version_list] + [one[1:] for one in package.provides_list] if package else []
    return [
        one.parent_pkg
        for offered, one in offers
        if one == plan.get_candidate_ver(one.parent_pkg) and (not relation or offered and apt_pkg.check_dep(offered, relation, version))
    ]


def install(base, depends, conflicts=""):
    """
    Returns the names of the packages that satisfy `depends`, beyond the marked ones of `base`. It takes the first
    alternative that exists, and returns None if that leads to any conflict.
    """
    chosen = []
    try:
        for alternatives in sorted(apt_pkg.parse_src_depends(depends, False, ARCHITECTURE), key=len):
            packages = [package for one in alternatives for package in providers(*one)]
            if not packages:
                raise LookupError(f"no package satisfies {' | '.join(' '.join([n, r, v]).strip() for n, v, r in alternatives)}")
            chosen.append(next((one for one in packages if plan.marked_install(one)), packages[0]))
            plan.mark_install(chosen[-1], False)
        for package in chosen:
            plan.mark_install(package)
        unwanted = [p for [one, *_] in apt_pkg.parse_src_depends(conflicts, False, ARCHITECTURE) for p in providers(*one)]
        if plan.broken_count > 0 or any(map(plan.marked_install, unwanted)) or not all(map(plan.marked_install, base + chosen)):
            return None
        return sorted(package.name for package in added(base, chosen))
    finally:
        for package in added(base, chosen):
            plan.mark_keep(package)
        if plan.inst_count != len(base) or plan.broken_count > 0 or not all(map(plan.marked_install, base)):
            plan.init()
            mark(base)


def ask_apt_get(status, depends, conflicts):
    """Lets `apt-get build-dep` solve conflicts in a root with this status file. That takes a hundred times as long."""
    with tempfile.TemporaryDirectory() as directory:
        files = {"status": status, "package.dsc": f"Source: package\nBuild-Depends: {depends}\nBuild-Conflicts: {conflicts}\n"}
        for name, text in files.items():
            with open(f"{directory}/{name}", "w") as file:
                file.write(text)
        command = ["apt-get", "-qs", f"-oDir::State::status={directory}/status", "-oDir::Cache::pkgcache=", "-oAPT::Build-Essential=,"]
        ended = subprocess.run([*command, "build-dep", "./package.dsc"], cwd=directory, capture_output=True, text=True)
    if ended.returncode == 0:
        named = lambda action: sorted(set(re.findall(rf"^{action} (\S+)", ended.stdout, re.M)))
        return {"packages": named("Inst"), "removed": named("Remv")}
    unmet = ended.stdout.partition("unmet dependencies:")[2].replace("builddeps:./package.dsc :", "")
    if not unmet:
        # A failure of this machine must not be kept as the answer.
        raise RuntimeError(f"apt-get build-dep ended with {ended.returncode} for {depends}: {ended.stderr}")
    raise LookupError("; ".join(line.strip() for line in unmet.strip().splitlines()))


def status_of(package):
    records.lookup(plan.get_candidate_ver(package).file_list[0])
    return f"{records.record.strip()}\nStatus: install ok installed\n\n"


def added(base, chosen):
    known = {package.id for package in base}
    return [one for one in marked_from(filter(plan.marked_install, base + chosen)) if one.id not in known]


def mark(packages):
    for package in packages:
        plan.mark_install(package, False)
    return packages


def try_install(text):
    try:
        packages = install(base, *text)
        return ask_apt_get(status, *text) if packages is None else {"packages": packages}
    except (LookupError, ValueError, apt_pkg.Error) as error:
        return {"packages": [], "problem": str(error)}


def describe(package):
    file, offset = plan.get_candidate_ver(package).file_list[0]
    records.lookup((file, offset))
    url = sources_list.find_index(file).archive_uri(records.filename)
    return {"source": records.source_pkg or package.name, "url": url, "sha256": records.hashes.find("SHA256").hashvalue}


def read_sources():
    """Returns the fields of the newest version of each source package, and the URL of its archive."""
    newest = {}
    for index in json.loads(sys.argv[1]):
        for record in apt_pkg.TagFile(index["path"]):
            known = newest.get(record["Package"])
            if record.get("Extra-Source-Only") != "yes" and (not known or apt_pkg.version_compare(record["Version"], known["Version"]) > 0):
                newest[record["Package"]] = dict(record, archive=index["url"])
    return newest


def read_control(path):
    """Returns the first paragraph of a .dsc or of debian/control, by the rules of deb822(5) that an index does not need."""
    with open(apt_pkg.open_maybe_clear_signed_file(path), errors="replace") as file:
        text = "\n".join(line.rstrip() for line in file if not line.startswith("#"))
    fields = {}
    for field in re.split(r"\n(?![ \t])", text.lstrip("\n").partition("\n\n")[0]):
        match = re.fullmatch(r"([^\s:]+)[ \t]*:\s*(.*)", field, re.S)
        if not match:
            sys.exit(f"{path}: expected a field, and found {field!r}")
        fields[match[1].title()] = match[2]
    if not fields.get("Source"):
        sys.exit(f"{path}: the first paragraph has no field Source")
    changelog = os.path.join(os.path.dirname(path), "changelog")
    if not path.endswith(".dsc") and os.path.exists(changelog):
        with open(changelog, errors="replace") as file:
            heading = re.search(r"^\w\S* \((\S+)\)", file.read(), re.M)
        if heading:
            fields["Version"] = heading[1]
    return fields


def source_name(fields):
    return fields.get("Source") or fields["Package"]


def joined(fields, name, *further):
    relations = ",".join([*(fields.get(key, "") for key in (name, f"{name}-Arch", f"{name}-Indep")), *further]).split(",")
    return ", ".join(" ".join(one.split()) for one in relations if one.strip())


def relations_of(fields):
    further = (further_depends.get(key, "") for key in ("*", source_name(fields)))
    return joined(fields, "Build-Depends", *further), joined(fields, "Build-Conflicts")


names = json.load(sys.stdin)
sources = read_sources()
if names == ["*"]:
    names = [name for name, fields in sources.items() if any(one == "all" or apt_pkg.parse_src_depends(f"x [{one}]") for one in fields["Architecture"].split())]
for name in names:
    if name.startswith("/"):
        sources[name] = read_control(name)
    elif name not in sources:
        sys.exit(f"Unable to find a source package for {name}")

essential = ", ".join([one.name for one in cache.packages if one.essential] + ["usr-is-merged | base-files", "fakeroot"])
plain = f"{essential}, apt, build-essential"
wanted = {"essential": essential, "plain": plain, "debhelper": f"{plain}, debhelper", "indexer": f"{plain}, apt-utils"}
roots = {name: install([], text) or ask_apt_get("", text, "")["packages"] for name, text in wanted.items()}
answers = {}
for root in ("plain", "debhelper"):
    base = mark([cache[name] for name in roots[root]])
    status = "".join(map(status_of, base))
    texts = {name: relations_of(sources[name]) for name in names}
    texts = {name: text for name, text in texts.items() if ("debhelper" in text[0]) == (root == "debhelper")}
    distinct = sorted(set(texts.values()))
    resolved = {}
    with multiprocessing.get_context("fork").Pool(len(os.sched_getaffinity(0))) as pool:
        for text, answer in zip(distinct, pool.imap(try_install, distinct, 16)):
            resolved[text] = answer
            if len(resolved) % 2000 == 0:
                os.write(3, f"resolved {len(resolved)} of {len(distinct)} lists of dependencies\n".encode())
    for name, text in texts.items():
        fields = sources[name]
        lines = fields["Checksums-Sha256"].strip().splitlines() if "archive" in fields else []
        files = [{"name": file, "url": f"{fields['archive']}{fields['Directory']}/{file}", "sha256": sha256} for sha256, _, file in map(str.split, lines)]
        answers[name] = {"name": source_name(fields), "version": fields.get("Version", "0"), "files": files, "root": root, **resolved[text]}
used = set().union(*roots.values(), *(answer["packages"] for answer in answers.values()))
print(json.dumps({"roots": roots, "binaries": {name: describe(cache[name]) for name in sorted(used)}, "sources": answers}))
