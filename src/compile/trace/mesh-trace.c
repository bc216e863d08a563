/*
 * A library that is preloaded into a compiler and its passes, and logs what they ask of the machine. trace.ts reads the
 * log. Each line is a letter and a text:
 *
 *   r PATH  was read or resolved         w DIRECTORY  got a file
 *   + PATH  exists                       x PATH       was to be removed, and did not exist
 *   - PATH  does not exist               v NAME       was looked up in the environment
 *   d PATH  was listed                   t            a time was turned into a date
 *   o PATH  was written                  ! CALL       cannot be described by these lines
 *   l PATH  was loaded as a plug-in, or as a library of one
 *
 * A change to what is logged needs a new TRACE_VERSION in install/tracers.ts.
 *
 * MESH_TRACE names the log, which must exist. A process that cannot write the log removes it, so no log is incomplete.
 * Temporary files are left out, since their names are random. For the same reason, only MESH_TRACE_OUTPUTS turns on the
 * `o` lines, and `x` lines for files that did exist.
 *
 * MESH_TRACE_TIMES may name a file with lines of `SECONDS PATH`. The compiler then sees these modification times.
 *
 * A driver surveys the machine for linkers, SDKs and other compilers; toolchain.ts checks what comes of that. So a
 * process with the argument MESH_TRACE_DRIVER logs no path until it opens MESH_TRACE_SOURCE, as clang does.
 *
 * The library is linked without a C library, and so loads with any version of it.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* Lowest descriptor for the log, above those that shell scripts and make's jobserver use by number. */
#define LOG_FD_MIN 200

static long log_fd = -1;
static const char *log_path, *source, *temporary;
static char last_temporary[PATH_MAX];
static int is_surveying, logs_outputs;

static struct file_time {
	dev_t device;
	ino_t inode;
	time_t seconds;
} * file_times;
static size_t file_time_count;
/* The return address of the wrapped call. */
static __thread __attribute__((tls_model("initial-exec"))) const void *caller;

/* mesh-trace-plugins.c includes this file, and defines these. */
#ifndef FOR_PLUGINS
static const int is_rust = 0, hosts_plugins = 1;
static int is_plugin(void)
{
	return 0;
}
static int is_noise(const char *path)
{
	(void)path;
	return 0;
}
static void log_status(int is_found)
{
	(void)is_found;
}
#define find_next(name) dlsym(RTLD_NEXT, name)
#define log_plugin_resolved(path, is_found) (void)0
#endif

/* mesh-trace-tidy.c includes this file, and defines these. */
#ifndef FOR_TIDY
#define base_of(kind, text) ""
#define is_source(path) (!strcmp(path, source))
#define enter_directory() (is_surveying ? (void)0 : log_line('!', "another working directory"))
#endif

static char *variable(const char *name)
{
	size_t size = strlen(name);
	for (char **entry = environ; entry != NULL && *entry != NULL; entry++)
		if (!strncmp(*entry, name, size) && (*entry)[size] == '=') return *entry + size + 1;
	return NULL;
}

static int has_argument(const char *wanted)
{
	char bytes[4096];
	const char *rest = wanted; /* NULL within an argument that differs */
	int is_found = 0;
	long fd = syscall(SYS_openat, AT_FDCWD, "/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
	for (long size; !is_found && (size = syscall(SYS_read, fd, bytes, sizeof bytes)) > 0;)
		for (long at = 0; at < size; at++) {
			int matches = rest != NULL && *rest == bytes[at];
			is_found |= matches && bytes[at] == 0;
			rest = bytes[at] == 0 ? wanted : matches ? rest + 1 : NULL;
		}
	syscall(SYS_close, fd);
	return is_found;
}

static void discard_log(void)
{
	syscall(SYS_unlinkat, AT_FDCWD, log_path, 0);
	log_fd = -1;
}

static int load_file_times(const char *path)
{
	struct stat status;
	long fd = syscall(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
	size_t size = (size_t)syscall(SYS_lseek, fd, 0L, SEEK_END);
	char *text = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE, (int)fd, 0);
	syscall(SYS_close, fd);
	file_times = mmap(NULL, size * sizeof *file_times, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (text == MAP_FAILED || file_times == MAP_FAILED) return 0;
	for (char *at = text, *end; (end = memchr(at, '\n', size - (size_t)(at - text))) != NULL; at = end + 1) {
		time_t seconds = 0;
		for (*end = 0; *at >= '0' && *at <= '9'; at++) seconds = seconds * 10 + (*at - '0');
		if (*at != ' ' || syscall(SYS_newfstatat, AT_FDCWD, at + 1, &status, 0) != 0) return 0;
		file_times[file_time_count++] = (struct file_time){status.st_dev, status.st_ino, seconds};
	}
	return 1;
}

__attribute__((constructor(101))) static void start(void)
{
	const char *driver = variable("MESH_TRACE_DRIVER");
	log_path = variable("MESH_TRACE");
	source = variable("MESH_TRACE_SOURCE");
	temporary = variable("TMPDIR");
	if (log_path == NULL) return;
	long fd = syscall(SYS_openat, AT_FDCWD, log_path, O_WRONLY | O_APPEND | O_CLOEXEC);
	log_fd = syscall(SYS_fcntl, fd, F_DUPFD_CLOEXEC, LOG_FD_MIN);
	syscall(SYS_close, fd);
	if (log_fd < 0 || driver == NULL || source == NULL || temporary == NULL) discard_log();
	else is_surveying = has_argument(driver);
	logs_outputs = variable("MESH_TRACE_OUTPUTS") != NULL;
	const char *times = variable("MESH_TRACE_TIMES");
	if (times != NULL && !load_file_times(times)) discard_log();
}

/* ---- lines ---- */

/* If this were inlined, its array would prevent tail calls. */
__attribute__((noinline)) static void log_part(char kind, const char *text, size_t size)
{
	static const char refused[] = "a name with a line break";
	if (log_fd < 0) return;
	if (memchr(text, '\n', size) != NULL) kind = '!', text = refused, size = sizeof refused - 1;
	size_t mark = (size_t)is_plugin();
	const char *base = base_of(kind, text);
	const struct iovec line[] = {
		{(void *)"m", mark}, {&kind, 1}, {(void *)base, strlen(base)}, {(void *)text, size}, {(void *)"\n", 1}};
	if (syscall(SYS_writev, log_fd, line, 5) != (long)(mark + strlen(base) + size + 2)) discard_log();
}

static void log_line(char kind, const char *text)
{
	log_part(kind, text, strlen(text));
}

static void log_of_plugin(char kind, const char *text)
{
	if (is_plugin()) log_line(kind, text);
}

static int is_within(const char *path, const char *directory)
{
	size_t size = strlen(directory);
	return !strncmp(path, directory, size) && (path[size] == '/' || path[size] == 0);
}

static int is_logged(const char *path)
{
	if (log_fd < 0 || is_surveying || path == NULL || *path == 0) return 0;
	return is_plugin() || (strcmp(path, last_temporary) && !is_within(path, temporary) && !is_noise(path));
}

/* Resolves `path` against the directory descriptor `base`, using `full` as a buffer. Returns NULL on failure. */
static const char *path_at(int base, const char *path, char full[static PATH_MAX])
{
	if (base == AT_FDCWD || is_surveying || path == NULL || *path == '/' || *path == 0) return path;
	char link[32];
	snprintf(link, sizeof link, "/proc/self/fd/%d", base);
	long size = syscall(SYS_readlinkat, AT_FDCWD, link, full, PATH_MAX);
	if (size > 0 && (size_t)size + 1 + strlen(path) < PATH_MAX) {
		full[size] = '/';
		strcpy(full + size + 1, path);
		return full;
	}
	if (base >= 0) log_line('!', "a directory without a name");
	return NULL;
}

static void log_lookup(char kind, int base, const char *path, int is_found)
{
	char full[PATH_MAX];
	path = path_at(base, path, full);
	if (is_logged(path)) log_line(is_found ? kind : kind == '+' && is_plugin() ? '?' : '-', path);
}

/* Most headers are looked for in directories that do not exist. One line for `DIRECTORY/` stands for all of them. */
static void log_first_missing(const char *path)
{
	char parent[PATH_MAX];
	size_t size = strlen(path);
	if (size < sizeof parent) {
		memcpy(parent, path, size + 1);
		for (char *slash; (slash = strrchr(parent, '/')) != NULL && slash != parent;
			 size = (size_t)(slash - parent) + 1) {
			*slash = 0;
			if (syscall(SYS_faccessat, AT_FDCWD, parent, F_OK) == 0) break;
		}
	}
	log_part('-', path, size);
}

static void log_output(const char *path)
{
	if (logs_outputs && path != NULL) log_line('o', path);
}

/* A job's inputs are read-only, and the assembler only warns if it cannot write its listing. */
static void log_write(const char *path, int is_open)
{
	const char *slash = strrchr(path, '/');
	if (!strcmp(path, "/dev/null")) return;
	if (!is_open) log_line('!', "an unwritable output");
	else if (slash == NULL) log_line('w', ".");
	else log_part('w', path, (size_t)(slash - path) + 1);
}

static void log_open(int base, const char *path, int flags, int is_open)
{
	if (is_surveying && is_open && is_source(path)) is_surveying = 0;
	char full[PATH_MAX];
	path = path_at(base, path, full);
	if (is_open && (flags & O_ACCMODE) != O_RDONLY) log_output(path);
	if (!is_logged(path)) return;
	if ((flags & (O_ACCMODE | O_CREAT)) != 0 && (flags & (O_TRUNC | O_EXCL)) != O_TRUNC)
		log_of_plugin('!', "a file to update");
	if ((flags & O_ACCMODE) != O_RDONLY) log_write(path, is_open);
	else if (is_open) log_line('r', path);
	else if (is_rust) log_line('-', path);
	else log_first_missing(path);
}

/* gcc opens a system header by its real path, so only this call shows the links on the way. rustc has no records. */
static void log_real_path(const char *path, int is_found)
{
	if (is_plugin()) log_plugin_resolved(path, is_found);
	else if (is_rust || !is_logged(path)) return;
	else if (is_found) log_line('r', path);
	else log_first_missing(path);
}

static void log_stream(const char *path, const char *mode, int is_open)
{
	if (strchr(mode, *mode == 'r' ? '+' : 'x') != NULL) log_of_plugin('!', "a file to update");
	if (*mode == 'r') log_lookup('r', AT_FDCWD, path, is_open);
	else if (*mode == 'a' && is_logged(path)) log_line('!', "a file to append to");
	else log_open(AT_FDCWD, path, O_WRONLY | O_TRUNC, is_open);
}

static void log_removal(const char *path, int is_removed)
{
	if ((!is_removed || logs_outputs || is_plugin()) && is_logged(path)) log_line('x', path);
}

static void handle_status(struct stat *status, int is_found)
{
	int is_set = 0;
	log_status(is_found);
	for (size_t at = 0; is_found && at < file_time_count; at++) {
		const struct file_time *one = &file_times[at];
		if (one->inode != status->st_ino || one->device != status->st_dev) continue;
		if (is_set && status->st_mtime != one->seconds) log_line('!', "the times of two equal files");
		status->st_mtime = one->seconds;
		is_set = 1;
	}
}

/* Counts the loaded objects, and logs those after the first `known`. */
struct objects {
	int count, known;
};

static int log_object(struct dl_phdr_info *object, size_t size, void *data)
{
	struct objects *objects = data;
	(void)size;
	if (objects->count++ >= objects->known) log_line(hosts_plugins ? 'l' : 'r', object->dlpi_name);
	return 0;
}

/* ---- the functions of the C library ---- */

/* The assembler name keeps a definition apart from the declarations and inline wrappers of the system's headers. */
#define DEFINE(type, name, parameters) \
	type traced_##name parameters __asm__(#name); \
	type traced_##name parameters

#define FIND_REAL(name) \
	static __typeof__(traced_##name) *real; \
	if (real == NULL) real = (__typeof__(real))find_next(#name);

/* The dynamic loader looks at its caller's address. Compilers without the attribute make a tail call at -O2. */
#if __has_attribute(musttail)
#define TAIL_CALL __attribute__((musttail)) return
#else
#define TAIL_CALL return
#endif

/* Calls the real function, and then `logging`, which can use its `result`. */
#define FORWARD(name, arguments, logging) FIND_REAL(name) LOGGED(real arguments, logging)

#define LOGGED(call, logging) \
	__auto_type result = call; \
	int error = errno; \
	caller = __builtin_return_address(0); \
	logging; \
	errno = error; \
	return result;

#define WRAP(type, name, parameters, arguments, logging) \
	DEFINE(type, name, parameters) \
	{ \
		FORWARD(name, arguments, logging) \
	}

#define WRAP_OPEN(name, parameters, arguments, base) \
	DEFINE(int, name, parameters) \
	{ \
		va_list rest; \
		va_start(rest, flags); \
		int mode = (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0; \
		va_end(rest); \
		FORWARD(name, arguments, log_open(base, path, flags, result >= 0)) \
	}

#define WRAP_TEST(name, parameters, arguments, base) \
	WRAP(int, name, parameters, arguments, log_lookup('+', base, path, result == 0); \
		 if (mode != F_OK) log_status(result == 0 || error != ENOENT))

#define WRAP_STAT(name, parameters, arguments, base) \
	WRAP(int, name, parameters, arguments, log_lookup('+', base, path, result == 0); handle_status(status, result == 0))

/* These functions have a second name for large files. Programs that were built before glibc 2.33 call `__xstat`. */
#define WRAP_FILES(bits) \
	WRAP_OPEN(open##bits, (const char *path, int flags, ...), (path, flags, mode), AT_FDCWD) \
	WRAP_OPEN(openat##bits, (int base, const char *path, int flags, ...), (base, path, flags, mode), base) \
	WRAP(int, __open##bits##_2, (const char *path, int flags), (path, flags), \
		log_open(AT_FDCWD, path, flags, result >= 0)) \
	WRAP(int, __openat##bits##_2, (int base, const char *path, int flags), (base, path, flags), \
		log_open(base, path, flags, result >= 0)) \
	WRAP(void *, fopen##bits, (const char *path, const char *mode), (path, mode), \
		log_stream(path, mode, result != NULL)) \
	WRAP(void *, freopen##bits, (const char *path, const char *mode, void *old), (path, mode, old), \
		log_stream(path, mode, result != NULL)) \
	WRAP(int, mkstemp##bits, (char *path), (path), strncpy(last_temporary, path, sizeof last_temporary - 1); \
		 log_of_plugin('!', "mkstemp")) \
	WRAP(int, fstat##bits, (int fd, void *status), (fd, status), handle_status(status, result == 0)) \
	WRAP(int, __fxstat##bits, (int version, int fd, void *status), (version, fd, status), \
		handle_status(status, result == 0)) \
	WRAP_STAT(stat##bits, (const char *path, void *status), (path, status), AT_FDCWD) \
	WRAP_STAT(lstat##bits, (const char *path, void *status), (path, status), AT_FDCWD) \
	WRAP_STAT(fstatat##bits, (int base, const char *path, void *status, int flags), (base, path, status, flags), base) \
	WRAP_STAT(__xstat##bits, (int version, const char *path, void *status), (version, path, status), AT_FDCWD) \
	WRAP_STAT(__lxstat##bits, (int version, const char *path, void *status), (version, path, status), AT_FDCWD) \
	WRAP_STAT(__fxstatat##bits, (int version, int base, const char *path, void *status, int flags), \
		(version, base, path, status, flags), base)

WRAP_FILES()
WRAP_FILES(64)
WRAP(int, statx, (int base, const char *path, int flags, unsigned mask, void *status),
	 (base, path, flags, mask, status), log_lookup('+', base, path, result == 0);
	 log_status(result == 0))
WRAP_TEST(access, (const char *path, int mode), (path, mode), AT_FDCWD)
WRAP_TEST(faccessat, (int base, const char *path, int mode, int flags), (base, path, mode, flags), base)
WRAP(void *, opendir, (const char *path), (path), log_lookup('d', AT_FDCWD, path, result != NULL);
	 if (result == NULL) log_of_plugin('d', path))
WRAP(int, unlink, (const char *path), (path), log_removal(path, result == 0))
WRAP(int, chdir, (const char *path), (path), enter_directory())
WRAP(void *, localtime, (const void *time), (time), log_line('t', ""))
WRAP(void *, gmtime, (const void *time), (time), log_line('t', ""))
WRAP(void *, localtime_r, (const void *time, void *date), (time, date), log_line('t', ""))
WRAP(void *, gmtime_r, (const void *time, void *date), (time, date), log_line('t', ""))
WRAP(int, rename, (const char *from, const char *to), (from, to), log_of_plugin('!', "rename");
	 if (result == 0) log_output(to); else if (is_logged(to)) log_write(to, 0))
WRAP(char *, canonicalize_file_name, (const char *path), (path), log_real_path(path, result != NULL))
WRAP(char *, __realpath_chk, (const char *path, char *full, size_t size), (path, full, size),
	log_real_path(path, result != NULL))

/* `dlsym` may find an old version of this function, which cannot allocate its result. */
DEFINE(char *, realpath, (const char *path, char *full))
{
	static char *(*allocating)(const char *);
	if (full == NULL) {
		if (allocating == NULL) allocating = (__typeof__(allocating))find_next("canonicalize_file_name");
		LOGGED(allocating(path), log_real_path(path, result != NULL))
	}
	FORWARD(realpath, (path, full), log_real_path(path, result != NULL))
}

__attribute__((noinline)) static void *load_and_log(void *(*load)(const char *, int), const char *path, int flags)
{
	struct objects objects = {0, INT_MAX};
	dl_iterate_phdr(log_object, &objects);
	is_surveying = 0; /* clang starts its plug-ins before it opens the source. */
	void *handle = load(path, flags);
	objects = (struct objects){0, objects.count};
	caller = NULL;
	dl_iterate_phdr(log_object, &objects);
	return handle;
}

DEFINE(void *, dlopen, (const char *path, int flags))
{
	FIND_REAL(dlopen)
	caller = __builtin_return_address(0);
	if (path != NULL && strchr(path, '/') != NULL && !is_plugin()) return load_and_log(real, path, flags);
	if (path != NULL) log_line('!', "dlopen");
	TAIL_CALL real(path, flags);
}

/* Allocators call these while `dlsym` allocates, so they are not forwarded. */
#define REPLACE(type, name, parameters, call, logging) \
	DEFINE(type, name, parameters) \
	{ \
		LOGGED((type)call, logging) \
	}

REPLACE(char *, getenv, (const char *name), variable(name), log_line('v', name))
REPLACE(char *, secure_getenv, (const char *name), variable(name), log_line('v', name))
