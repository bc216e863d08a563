"""Asks apt's library what building each source package needs. Reads names as JSON on stdin, and prints `Answers` of apt.ts."""
import json
import multiprocessing
import os
import sys

import apt_pkg

apt_pkg.init()
cache = apt_pkg.Cache(None)
plan = apt_pkg.DepCache(cache)
records = apt_pkg.PackageRecords(cache)
sources_list = apt_pkg.SourceList()
sources_list.read_main_list()
# While a group is open, apt does not search all packages for unused ones after each change.
group = apt_pkg.ActionGroup(plan)
ARCHITECTURE = apt_pkg.config["APT::Architecture"]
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
    package = cache[name.split(":")[0]] if name.split(":")[0] in cache else None
    offers = [(one.ver_str, one) for one in package.version_list] + [one[1:] for one in package.provides_list] if package else []
    return [
        one.parent_pkg
        for offered, one in offers
        if one == plan.get_candidate_ver(one.parent_pkg) and (not relation or offered and apt_pkg.check_dep(offered, relation, version))
    ]


def install(base, text, conflicts=""):
    """Returns the names of the packages that satisfy the dependencies `text`, beyond the marked ones of `base`."""
    chosen = []
    resolver = None
    try:
        groups = apt_pkg.parse_src_depends(text, False, ARCHITECTURE)
        for alternatives in sorted(groups, key=len):
            packages = [package for one in alternatives for package in providers(*one)]
            if not packages:
                raise LookupError(f"no package satisfies {' | '.join(' '.join([n, r, v]).strip() for n, v, r in alternatives)}")
            chosen.append(next((one for one in packages if plan.marked_install(one)), packages[0]))
            plan.mark_install(chosen[-1], False)
        for package in chosen:
            plan.mark_install(package)
        unwanted = [p for [one, *_] in apt_pkg.parse_src_depends(conflicts, False, ARCHITECTURE) for p in providers(*one)]
        if plan.broken_count > 0 or any(plan.marked_install(one) for one in unwanted):
            resolver = apt_pkg.ProblemResolver(plan)
            for package in unwanted:
                plan.mark_keep(package)
            for package in chosen + unwanted:
                resolver.protect(package)
            resolver.resolve(True)
        return sorted(package.name for package in added(base, chosen))
    finally:
        for package in added(base, chosen):
            plan.mark_keep(package)
        # The resolver also discards candidates, which only a new start brings back.
        if resolver or plan.inst_count != len(base) or plan.broken_count > 0 or not all(map(plan.marked_install, base)):
            plan.init()
            mark(base)


def added(base, chosen):
    known = {package.id for package in base}
    return [one for one in marked_from(filter(plan.marked_install, base + chosen)) if one.id not in known]


def mark(packages):
    for package in packages:
        plan.mark_install(package, False)
    return packages


def try_install(text):
    try:
        return {"packages": install(base, *text)}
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


def joined(fields, name):
    return ", ".join(fields[key].strip().strip(",") for key in (name, f"{name}-Arch", f"{name}-Indep") if fields.get(key, "").strip())


names = json.load(sys.stdin)
sources = read_sources()
if names == ["*"]:
    names = [name for name, fields in sources.items() if any(one == "all" or apt_pkg.parse_src_depends(f"x [{one}]") for one in fields["Architecture"].split())]
for name in names:
    if name.startswith("/"):
        # A .dsc has one paragraph, after the header of its signature; debian/control begins with that of the source.
        with apt_pkg.TagFile(apt_pkg.open_maybe_clear_signed_file(name)) as paragraphs:
            sources[name] = dict(next(paragraphs))
    elif name not in sources:
        sys.exit(f"Unable to find a source package for {name}")

essential = ", ".join([one.name for one in cache.packages if one.essential] + ["usr-is-merged | base-files", "fakeroot"])
plain = f"{essential}, apt, build-essential"
roots = {name: install([], text) for name, text in (("essential", essential), ("plain", plain), ("debhelper", f"{plain}, debhelper"))}
answers = {}
for root in ("plain", "debhelper"):
    base = mark([cache[name] for name in roots[root]])
    texts = {name: (joined(sources[name], "Build-Depends"), joined(sources[name], "Build-Conflicts")) for name in names}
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
        answers[name] = {"name": fields.get("Source") or fields["Package"], "files": files, "root": root, **resolved[text]}
used = set().union(*roots.values(), *(answer["packages"] for answer in answers.values()))
print(json.dumps({"roots": roots, "binaries": {name: describe(cache[name]) for name in sorted(used)}, "sources": answers}))
