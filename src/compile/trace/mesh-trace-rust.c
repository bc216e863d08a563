/*
 * mesh-trace.c for rustc, whose proc macros can do anything. MESH_TRACE_OUT_DIR names rustc's output directory, and
 * MESH_TRACE_REAL_OUT_DIR its real path. The log has these further lines:
 *
 *   e PATH  is the program of a process      s NAME  was to be started by rustc or a macro
 *   m LINE  came from a proc macro           c       a macro asked for an absolute path
 */
#define FOR_RUST 1
static int is_macro(void);
static int is_noise(const char *path);
#include "mesh-trace.c"

#include <execinfo.h>
#include <link.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/auxv.h>

static const char *out_dir, *real_out_dir;
/* In rustc: the number of objects that were loaded at the start. Any later one is a proc macro, or a library of one. */
static int own_objects;

/* Enough for the frames of this library and of Rust's standard library. */
#define FRAMES_MAX 24

/* The loaded object that contains an address. Without one, `name` is NULL and `index` is the number of objects. */
struct owner {
	const void *address;
	const char *name;
	int index;
};

static int find_owner(struct dl_phdr_info *object, size_t size, void *data)
{
	struct owner *owner = data;
	(void)size;
	for (const ElfW(Phdr) *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++)
		if (part->p_type == PT_LOAD && (ElfW(Addr))owner->address - object->dlpi_addr - part->p_vaddr < part->p_memsz) {
			owner->name = object->dlpi_name;
			return 1;
		}
	owner->index++;
	return 0;
}

static struct owner owner_of(const void *address)
{
	struct owner owner = {address, NULL, 0};
	dl_iterate_phdr(find_owner, &owner);
	return owner;
}

static int is_shared_std(struct owner owner)
{
	return owner.name != NULL && strstr(owner.name, "/libstd-") != NULL;
}

/* A macro usually has its own copy of the standard library. Older compilers share theirs, so then its caller decides. */
static int is_macro(void)
{
	if (own_objects == 0) return 0;
	struct owner owner = owner_of(caller);
	if (is_shared_std(owner)) {
		const void *first = caller;
		void *frames[FRAMES_MAX];
		int at = 0, count = backtrace(frames, FRAMES_MAX);
		caller = first; /* The unwinder may have called a wrapper. */
		while (at < count && frames[at] != first) at++;
		while (at < count && is_shared_std(owner)) owner = owner_of(frames[at++]);
	}
	return owner.name != NULL && owner.index >= own_objects;
}

__attribute__((constructor(102))) static void start_rust(void)
{
	out_dir = variable("MESH_TRACE_OUT_DIR");
	real_out_dir = variable("MESH_TRACE_REAL_OUT_DIR");
	log_line('e', (const char *)getauxval(AT_EXECFN));
	if (has_argument("--crate-name")) own_objects = owner_of(NULL).index;
}

/* rustc and linkers count the CPUs, and keep files with random names beside the libraries in the output directory. */
static int is_noise(const char *path)
{
	if (out_dir == NULL || is_macro()) return 0;
	const char *directory = real_out_dir != NULL && is_within(path, real_out_dir) ? real_out_dir : out_dir;
	if (!is_within(path, directory)) return is_within(path, "/proc") || is_within(path, "/sys");
	const char *name = path + strlen(directory), *end = strrchr(name, '.');
	return end == NULL || strchr(name, '.') != end || strrchr(name, '/') != name || (strcmp(end, ".rlib") && strcmp(end, ".rmeta") && strcmp(end, ".so") && strcmp(end, ".a"));
}

static void log_start(const char *program)
{
	if (own_objects > 0) log_line('s', program);
}

static void log_resolved(const char *path, int is_found)
{
	if (!is_macro()) return;
	log_lookup('+', AT_FDCWD, path, is_found);
	log_line('c', "");
}

/* rustc itself calls these too, without an effect on its outputs. */
WRAP(char *, getcwd, (char *path, size_t size), (path, size), log_of_macro('c', ""))
WRAP(int, mkdir, (const char *path, mode_t mode), (path, mode), log_of_macro('w', path))
WRAP(int, socket, (int domain, int type, int protocol), (domain, type, protocol), log_of_macro('!', "the network"))
WRAP(int, getaddrinfo, (const char *host, const char *port, const void *hints, void *found), (host, port, hints, found), log_of_macro('!', "the network"))
WRAP(int, gethostname, (char *name, size_t size), (name, size), log_of_macro('!', "the host name"))
WRAP(int, uname, (void *names), (names), log_of_macro('!', "the host name"))
WRAP(uid_t, getuid, (void), (), log_of_macro('!', "the user"))
WRAP(uid_t, geteuid, (void), (), log_of_macro('!', "the user"))
WRAP(int, posix_spawnp, (void *pid, const char *name, const void *files, const void *how, const void *words, const void *variables), (pid, name, files, how, words, variables), log_start(name))
WRAP(pid_t, fork, (void), (), if (result != 0) log_of_macro('s', "a program"))

/* `dlsym` may find an old version of this function, which cannot allocate its result. */
DEFINE(char *, realpath, (const char *path, char *full))
{
	if (full == NULL) { LOGGED(canonicalize_file_name(path), log_resolved(path, result != NULL)) }
	FORWARD(realpath, (path, full), log_resolved(path, result != NULL))
}

REPLACE(ssize_t, readlink, (const char *path, char *target, size_t size), syscall(SYS_readlinkat, AT_FDCWD, path, target, size), log_resolved(path, result >= 0 || error == EINVAL))
REPLACE(int, clock_gettime, (clockid_t clock, void *now), syscall(SYS_clock_gettime, clock, now), if (clock == CLOCK_REALTIME) log_of_macro('t', ""))

/* `std::env::vars` reads the environment directly. Its only call into the C library measures each entry. */
DEFINE(size_t, strlen, (const char *text))
{
	if (environ != NULL && text == *environ) {
		caller = __builtin_return_address(0);
		log_of_macro('!', "the list of all variables");
	}
	return strnlen(text, PTRDIFF_MAX);
}
