/*
 * Summarizes the files of the host that builds can read, and reports when one of them changes.
 * It is in C because Node takes 40 MiB to watch the 20,000 directories of a large /usr.
 *
 * The arguments are a time in seconds, then `+PATH` for each file or tree to scan and `-PATH` for each one to skip. A
 * byte on stdin starts a scan, and the end of stdin ends the program. It prints these lines:
 *
 *   changed PATH                      once between two scans; before `scanned` if the change came during the scan
 *   scanned SUM NEWEST_MS UNWATCHED   a checksum of all metadata, the latest ctime, the count of unwatched directories
 *
 * The checksum has the ctime only of files that changed after the given time. The caller passes the creation of the
 * root file system: the files of a container image have other ctimes on each machine that unpacks it.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <time.h>
#include <unistd.h>

#include "file-watcher.h"
#include "spec.h"

#define WATCH_EVENTS \
	(IN_MODIFY | IN_ATTRIB | IN_CREATE | IN_DELETE | IN_MOVE | IN_DELETE_SELF | IN_MOVE_SELF | IN_DONT_FOLLOW)
/* Ignored by scans: Python writes bytecode there on first import, and validates it against the sources. */
#define DERIVED_DIRECTORY "__pycache__"

static struct {
	char **arguments;
	int inotify, has_reported;
	time_t created;
	char **paths; /* by watch descriptor */
	int paths_room;
	long watches_max;
	struct {
		uint64_t sum[2];
		long long newest_ms;
		long watched, unwatched;
	} scan;
} watcher;

static void mix_bytes(uint64_t hash[2], const void *bytes, size_t size)
{
	for (const unsigned char *at = bytes; size-- > 0; at++) {
		hash[0] = (hash[0] ^ *at) * 0x9e3779b97f4a7c15u, hash[0] ^= hash[0] >> 32;
		hash[1] = (hash[1] ^ *at) * 0xbf58476d1ce4e5b9u, hash[1] ^= hash[1] >> 29;
	}
}

/* The hashes of all entries are added, so the order in which a directory lists them does not matter. */
static void add_entry(const char *path, const struct stat *stat)
{
	uint64_t hash[2] = {1, 2};
	int64_t fields[8] = {stat->st_mode, stat->st_uid, stat->st_gid};
	int has_content = S_ISREG(stat->st_mode) && stat->st_size > 0;
	if (has_content) {
		fields[3] = stat->st_size, fields[4] = stat->st_mtim.tv_sec, fields[5] = stat->st_mtim.tv_nsec;
		if (stat->st_ctim.tv_sec >= watcher.created)
			fields[6] = stat->st_ctim.tv_sec, fields[7] = stat->st_ctim.tv_nsec;
	}
	mix_bytes(hash, path, strlen(path) + 1);
	if (S_ISLNK(stat->st_mode)) {
		static char target[PATH_BYTES_MAX];
		ssize_t size = readlink(path, target, sizeof target);
		mix_bytes(hash, target, size < 0 ? 0 : (size_t)size);
	}
	mix_bytes(hash, fields, sizeof fields);
	watcher.scan.sum[0] += hash[0], watcher.scan.sum[1] += hash[1];
	/* Package managers truncate their empty lock files at each run. */
	if (S_ISREG(stat->st_mode) && !has_content) return;
	long long changed_ms = 1000LL * stat->st_ctim.tv_sec + stat->st_ctim.tv_nsec / 1000000;
	if (changed_ms > watcher.scan.newest_ms) watcher.scan.newest_ms = changed_ms;
}

/* inotify does not see what another machine writes. */
static int is_remote(const char *path)
{
	static const unsigned types[] = {0x6969 /* NFS */, 0xff534d42 /* CIFS */, 0xfe534d42 /* SMB2 */,
		0x00c36400 /* Ceph */, 0x01021997 /* 9p */, 0x0bd00bd0 /* Lustre */};
	struct statfs system;
	if (statfs(path, &system) < 0) return 0;
	for (size_t i = 0; i < sizeof types / sizeof *types; i++)
		if ((unsigned)system.f_type == types[i]) return 1;
	return 0;
}

static void add_watch(const char *path, int on_remote)
{
	int id = on_remote || watcher.scan.watched >= watcher.watches_max
		? -1
		: inotify_add_watch(watcher.inotify, path, WATCH_EVENTS);
	if (id < 0) {
		watcher.scan.unwatched +=
			on_remote || watcher.scan.watched >= watcher.watches_max || (errno != ENOENT && errno != EACCES);
		return;
	}
	watcher.scan.watched++;
	if (id >= watcher.paths_room) {
		int room = 2 * id + 1024;
		if ((watcher.paths = realloc(watcher.paths, (size_t)room * sizeof *watcher.paths)) == NULL) _exit(125);
		while (watcher.paths_room < room) watcher.paths[watcher.paths_room++] = NULL;
	}
	free(watcher.paths[id]);
	watcher.paths[id] = strdup(path);
}

static int is_skipped(const char *path)
{
	for (char **argument = watcher.arguments; *argument != NULL; argument++)
		if (**argument == '-' && !strcmp(*argument + 1, path)) return 1;
	return 0;
}

/*
 * Scans a file or tree. `path` is a PATH_BYTES_MAX buffer that ends with `name`. `above` is the stat of `parent`, or
 * NULL for a root.
 */
static void scan_entry(int parent, const char *name, char *path, const struct stat *above, int on_remote)
{
	struct stat stat;
	if (is_skipped(path) || fstatat(parent, name, &stat, AT_SYMLINK_NOFOLLOW) < 0) return;
	if (above == NULL || above->st_dev != stat.st_dev) on_remote = !S_ISLNK(stat.st_mode) && is_remote(path);
	/* Stat again after adding the watch, so that no change is missed. */
	if (above == NULL || S_ISDIR(stat.st_mode)) {
		add_watch(path, on_remote);
		if (fstatat(parent, name, &stat, AT_SYMLINK_NOFOLLOW) < 0) return;
	}
	add_entry(path, &stat);
	int fd = S_ISDIR(stat.st_mode) ? openat(parent, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC) : -1;
	DIR *directory = fd < 0 ? NULL : fdopendir(fd);
	if (directory == NULL) return;
	size_t length = strlen(path);
	for (const struct dirent *entry; (entry = readdir(directory)) != NULL;) {
		const char *child = entry->d_name;
		if (!strcmp(child, ".") || !strcmp(child, "..") || !strcmp(child, DERIVED_DIRECTORY)) continue;
		if (length + strlen(child) + 2 > PATH_BYTES_MAX) continue;
		path[length] = '/';
		strcpy(path + length + 1, child);
		scan_entry(fd, child, path, &stat, on_remote);
	}
	path[length] = 0;
	closedir(directory);
}

static void report_change(const struct inotify_event *event)
{
	const char *directory = event->wd >= 0 && event->wd < watcher.paths_room ? watcher.paths[event->wd] : NULL;
	char path[2 * PATH_BYTES_MAX];
	snprintf(path, sizeof path, "%s%s%s", directory == NULL ? "?" : directory, event->len > 0 ? "/" : "",
		event->len > 0 ? event->name : "");
	if (is_skipped(path)) return;
	for (char *at = path; *at != 0; at++)
		if ((unsigned char)*at < ' ') *at = '?';
	printf("changed %s\n", path);
	watcher.has_reported = 1;
}

static void read_events(void)
{
	static char events[64 * 1024] __attribute__((aligned(__alignof__(struct inotify_event))));
	for (ssize_t size; (size = read(watcher.inotify, events, sizeof events)) > 0;)
		for (const char *at = events; at < events + size;) {
			const struct inotify_event *event = (const struct inotify_event *)at;
			at += sizeof *event + event->len;
			if (event->mask & IN_IGNORED) {
				free(watcher.paths[event->wd]);
				watcher.paths[event->wd] = NULL;
			} else if (!watcher.has_reported && !(event->len > 0 && !strcmp(event->name, DERIVED_DIRECTORY)))
				report_change(event);
		}
}

static void scan_all(void)
{
	read_events();
	watcher.has_reported = 0;
	memset(&watcher.scan, 0, sizeof watcher.scan);
	for (char **argument = watcher.arguments; *argument != NULL; argument++) {
		char path[PATH_BYTES_MAX];
		snprintf(path, sizeof path, "%s", *argument + 1);
		if (**argument == '+') scan_entry(AT_FDCWD, *argument + 1, path, NULL, 0);
	}
	read_events();
	printf("scanned %016llx%016llx %lld %ld\n", (unsigned long long)watcher.scan.sum[0],
		(unsigned long long)watcher.scan.sum[1], watcher.scan.newest_ms, watcher.scan.unwatched);
}

/* Returns half of the user's inotify watch limit, leaving the rest to editors and other programs. */
static long watches_allowed(void)
{
	long most = 8192;
	FILE *file = fopen("/proc/sys/fs/inotify/max_user_watches", "re");
	if (file == NULL) return most / 2;
	if (fscanf(file, "%ld", &most) != 1) most = 8192;
	fclose(file);
	return most / 2;
}

void watch_files(char **arguments)
{
	prctl(PR_SET_NAME, "mesh-watcher", 0, 0, 0);
	setvbuf(stdout, NULL, _IOLBF, 0);
	watcher.created = (time_t)strtoll(arguments[0], NULL, 10);
	watcher.arguments = arguments + 1;
	watcher.inotify = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
	for (;;) {
		struct pollfd ready[] = {{.fd = STDIN_FILENO, .events = POLLIN}, {.fd = watcher.inotify, .events = POLLIN}};
		if (poll(ready, 2, -1) < 0) continue;
		read_events();
		if (ready[0].revents == 0) continue;
		char request;
		if (read(STDIN_FILENO, &request, 1) != 1) _exit(0);
		watcher.watches_max = watches_allowed();
		scan_all();
	}
}
