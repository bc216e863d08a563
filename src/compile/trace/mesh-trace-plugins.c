/*
 * mesh-trace.c for compilers with plug-ins, which include the proc macros of rustc. A plug-in may import any function
 * that this library exports (plugins/verify.ts), so each must log all that it tells a plug-in. The log has these
 * further lines:
 *
 *   e PATH  is the program of a process      s NAME    was to be started by the compiler or a plug-in
 *   m LINE  came from a plug-in              c         a plug-in asked for an absolute path
 *   ? PATH  was tested, and does not exist   y SYMBOL  was looked up by a plug-in
 *   S FILE+OFFSET/...  is the call stack with which a plug-in got the status of a file
 *
 * For rustc, MESH_TRACE_OUT_DIR names the output directory, and MESH_TRACE_REAL_OUT_DIR its real path.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <unistd.h>

#if defined(__x86_64__)
#define FIRST_GLIBC "GLIBC_2.2.5"
#elif defined(__aarch64__)
#define FIRST_GLIBC "GLIBC_2.17"
#endif

#ifdef FIRST_GLIBC
/* This library replaces `syscall`, which allocators call before `dlsym` works. */
static long enter_kernel(const long words[static 7])
{
#ifdef __x86_64__
	long result = words[0];
	register long r10 __asm__("r10") = words[4], r8 __asm__("r8") = words[5], r9 __asm__("r9") = words[6];
	__asm__ volatile("syscall"
					 : "+a"(result)
					 : "D"(words[1]), "S"(words[2]), "d"(words[3]), "r"(r10), "r"(r8), "r"(r9)
					 : "rcx", "r11", "memory");
#else
	register long x8 __asm__("x8") = words[0], x0 __asm__("x0") = words[1], x1 __asm__("x1") = words[2],
					 x2 __asm__("x2") = words[3];
	register long x3 __asm__("x3") = words[4], x4 __asm__("x4") = words[5], x5 __asm__("x5") = words[6];
	__asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4), "r"(x5) : "memory");
	long result = x0;
#endif
	if (result >= 0 || result < -4095) return result;
	errno = (int)-result;
	return -1;
}
#define SEVEN_WORDS(n, a, b, c, d, e, f, ...) \
	(const long[]) \
	{ \
		n, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f) \
	}
#define syscall(...) enter_kernel(SEVEN_WORDS(__VA_ARGS__, 0, 0, 0, 0, 0, 0, 0))
#endif

#define FOR_PLUGINS
static int is_rust, hosts_plugins;
static int is_plugin(void);
static int is_noise(const char *path);
static void log_status(int is_found);
static void *find_next(const char *name);
static void log_plugin_resolved(const char *path, int is_found);
#include "mesh-trace.c"

#include <execinfo.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/auxv.h>

/* Enough for the frames of this library and of a standard library. */
#define FRAMES_MAX 24
#define STATUS_FRAMES_MAX 8
#define SEGMENTS_MAX 256

static const char *out_dir, *real_out_dir;

/* The code that was loaded at the start. Any other belongs to a plug-in. */
static struct segment {
	uintptr_t start, size;
	int is_standard_library;
} own_segments[SEGMENTS_MAX];
static int own_segment_count;

static int add_own_segments(struct dl_phdr_info *object, size_t size, void *data)
{
	(void)size, (void)data;
	for (const ElfW(Phdr) *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++)
		if (part->p_type == PT_LOAD && (part->p_flags & PF_X) != 0 && own_segment_count < SEGMENTS_MAX)
			own_segments[own_segment_count++] = (struct segment){
				object->dlpi_addr + part->p_vaddr, part->p_memsz, strstr(object->dlpi_name, "/libstd") != NULL};
	return 0;
}

static const struct segment *own_segment_of(const void *address)
{
	for (const struct segment *one = own_segments; one < own_segments + own_segment_count; one++)
		if ((uintptr_t)address - one->start < one->size) return one;
	return NULL;
}

/* Writes the return addresses from `caller` outwards, and returns their number. */
static int find_callers(void *frames[static FRAMES_MAX])
{
	const void *first = caller;
	int at = 0, count = backtrace(frames, FRAMES_MAX);
	caller = first; /* The unwinder may have called a wrapper. */
	while (at < count && frames[at] != first) at++;
	memmove(frames, frames + at, (size_t)(count - at) * sizeof *frames);
	return count - at;
}

/*
 * A plug-in may share the standard library of C++, or of an older Rust, with the compiler. Then that library's caller
 * decides.
 */
__attribute__((noinline)) static int is_plugin(void)
{
	if (!hosts_plugins || caller == NULL) return 0;
	const struct segment *owner = own_segment_of(caller);
	if (owner != NULL && owner->is_standard_library) {
		void *frames[FRAMES_MAX];
		for (int at = 0, count = find_callers(frames); at < count && owner != NULL && owner->is_standard_library; at++)
			owner = own_segment_of(frames[at]);
	}
	return owner == NULL;
}

/* The status has times, permissions and an owner, which differ in a job. The stack shows who could see them. */
static void log_status(int is_found)
{
	if (!is_found || !is_plugin()) return;
	void *frames[FRAMES_MAX];
	char line[STATUS_FRAMES_MAX * (NAME_MAX + 20)];
	size_t size = 0;
	Dl_info object;
	for (int at = 0, count = find_callers(frames); at < count && at < STATUS_FRAMES_MAX && dladdr(frames[at], &object);
		 at++) {
		const char *slash = strrchr(object.dli_fname, '/');
		size += (size_t)snprintf(line + size, sizeof line - size, "%.*s+%tx/", NAME_MAX, slash == NULL ? "" : slash + 1,
			(char *)frames[at] - (char *)object.dli_fbase);
	}
	log_part('S', line, size);
}

__attribute__((constructor(102))) static void start_plugins(void)
{
	out_dir = variable("MESH_TRACE_OUT_DIR");
	real_out_dir = variable("MESH_TRACE_REAL_OUT_DIR");
	is_rust = out_dir != NULL;
	log_line('e', (const char *)getauxval(AT_EXECFN));
	dl_iterate_phdr(add_own_segments, NULL);
	hosts_plugins = !is_rust || has_argument("--crate-name");
}

/* rustc and linkers count the CPUs, and keep files with random names beside the libraries in the output directory. */
static int is_noise(const char *path)
{
	if (!is_rust) return 0;
	const char *directory = real_out_dir != NULL && is_within(path, real_out_dir) ? real_out_dir : out_dir;
	if (!is_within(path, directory)) return is_within(path, "/proc") || is_within(path, "/sys");
	const char *name = path + strlen(directory), *end = strrchr(name, '.');
	return end == NULL || strchr(name, '.') != end || strrchr(name, '/') != name ||
		(strcmp(end, ".rlib") && strcmp(end, ".rmeta") && strcmp(end, ".so") && strcmp(end, ".a"));
}

static void log_start(const char *program)
{
	if (hosts_plugins) log_line('s', program);
}

static void log_plugin_resolved(const char *path, int is_found)
{
	if (!is_plugin()) return;
	log_lookup('+', AT_FDCWD, path, is_found);
	log_line('c', "");
}

/* Compilers call these too, without an effect on their outputs. */
WRAP(char *, getcwd, (char *path, size_t size), (path, size), log_of_plugin('c', ""))
WRAP(int, mkdir, (const char *path, mode_t mode), (path, mode), log_of_plugin('!', "mkdir"))
WRAP(int, socket, (int domain, int type, int protocol), (domain, type, protocol), log_of_plugin('!', "the network"))
WRAP(int, getaddrinfo, (const char *host, const char *port, const void *hints, void *found), (host, port, hints, found),
	log_of_plugin('!', "the network"))
WRAP(int, gethostname, (char *name, size_t size), (name, size), log_of_plugin('!', "the host name"))
WRAP(int, uname, (void *names), (names), log_of_plugin('!', "the host name"))
WRAP(uid_t, getuid, (void), (), log_of_plugin('!', "the user"))
WRAP(uid_t, geteuid, (void), (), log_of_plugin('!', "the user"))
WRAP(int, posix_spawnp,
	(void *pid, const char *name, const void *files, const void *how, const void *words, const void *variables),
	(pid, name, files, how, words, variables), log_start(name))
WRAP(pid_t, fork, (void), (), if (result != 0) log_of_plugin('s', "a program"))
WRAP(time_t, time, (time_t * now), (now), log_of_plugin('t', ""))
WRAP(int, gettimeofday, (void *now, void *zone), (now, zone), log_of_plugin('t', ""))

/*
 * Standard libraries bring these imports into plug-ins that never call them, so only a call prevents caching. Each
 * takes at most six integers or pointers. A function that is missing here prevents caching by being imported.
 */
#define REFUSE(name) \
	DEFINE(long, name, (long a, long b, long c, long d, long e, long f)) \
	{ \
		FIND_REAL(name) \
		caller = __builtin_return_address(0); \
		log_of_plugin('!', #name); \
		return real == NULL ? (errno = ENOSYS, -1) : real(a, b, c, d, e, f); \
	}

REFUSE(chmod)
REFUSE(fchmod)
REFUSE(chown)
REFUSE(fchown)
REFUSE(lchown)
REFUSE(futimens)
REFUSE(utimensat)
REFUSE(linkat)
REFUSE(symlink)
REFUSE(rmdir)
REFUSE(unlinkat)
REFUSE(fdopendir)
REFUSE(flock)
REFUSE(ioctl)
REFUSE(chroot)
REFUSE(setuid)
REFUSE(setgid)
REFUSE(setgroups)
REFUSE(getpwuid_r)
REFUSE(getppid)
REFUSE(kill)
REFUSE(pidfd_spawnp)
REFUSE(setenv)
REFUSE(unsetenv)

REPLACE(ssize_t, readlink, (const char *path, char *target, size_t size),
	syscall(SYS_readlinkat, AT_FDCWD, path, target, size), log_plugin_resolved(path, result >= 0 || error == EINVAL))
REPLACE(
	int, clock_gettime, (clockid_t clock, void *now), syscall(SYS_clock_gettime, clock, now), log_of_plugin('t', ""))
REPLACE(pid_t, getpid, (void), syscall(SYS_getpid), log_of_plugin('!', "getpid"))
REPLACE(int, sched_getaffinity, (pid_t pid, size_t size, void *cpus),
	(syscall(SYS_sched_getaffinity, pid, size, memset(cpus, 0, size)) < 0 ? -1 : 0),
	log_of_plugin('!', "the number of CPUs"))

long __sysconf(int name);
REPLACE(long, sysconf, (int name), __sysconf(name), if (name != _SC_PAGESIZE) log_of_plugin('!', "sysconf"))

#ifdef FIRST_GLIBC
/* Rust's standard library makes these calls for locks, thread ids and the seeds of hash tables. */
DEFINE(long, syscall, (long number, long a, long b, long c, long d, long e, long f))
{
	caller = __builtin_return_address(0);
	if (number != SYS_futex && number != SYS_gettid && number != SYS_getrandom) log_of_plugin('!', "syscall");
	return syscall(number, a, b, c, d, e, f);
}

static __typeof__(dlsym) *real_dlsym(void)
{
	static __typeof__(dlsym) *real;
	if (real == NULL) real = (__typeof__(real))dlvsym(RTLD_NEXT, "dlsym", FIRST_GLIBC);
	return real;
}

DEFINE(void *, dlsym, (void *library, const char *name))
{
	caller = __builtin_return_address(0);
	log_of_plugin('y', name);
	TAIL_CALL real_dlsym()(library, name);
}
#else
#define real_dlsym() dlsym
#endif

static void *find_next(const char *name)
{
	return real_dlsym()(RTLD_NEXT, name);
}

/* `std::env::vars` reads the environment directly. Its only call into the C library measures each entry. */
DEFINE(size_t, strlen, (const char *text))
{
	if (environ != NULL && text == *environ) {
		caller = __builtin_return_address(0);
		log_of_plugin('!', "the list of all variables");
	}
	return strnlen(text, PTRDIFF_MAX);
}
