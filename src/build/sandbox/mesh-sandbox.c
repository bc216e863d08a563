/*
 * mesh-sandbox: sets up the walls around one sealed build, runs it, and reports how it ended.
 *
 * Its executor writes a specification to descriptor 3 (a socket) and reads the report from it. The
 * specification is a list of NUL-terminated strings, a key and its values each time:
 *
 *   uid N, gid N          the identity outside of the build's user namespace; inside it is 1000
 *   parent PID            the executor: the build does not outlive it
 *   root DIR              an empty directory of the host to mount the new root on
 *   network               keep the host's network
 *   layer DIR             a directory to see as the root, the uppermost first (else the root is empty)
 *   changes DIR           with layers: an empty directory for what the build changes in them
 *   in-memory             instead of `changes`: they go to the tmpfs at `root`, which also gets `work`, `home` and `tmp`
 *   overlay DIR           /build/out shows this directory, and what the build changes there goes to
 *   upper DIR             this one, for which overlayfs needs
 *   scratch DIR           an empty directory on the same file system
 *   terminal              a person sits at it: it stays in their session, and ^C is for what runs in it
 *   linux32               tell the build that the kernel has 32 bits
 *   fixed-addresses       no random addresses, where the machine lets the build do without
 *   emulator PROGRAM      a static interpreter of the host's, with
 *   binary FORMAT         what it interprets: `offset:magic:mask` as binfmt_misc takes it, and
 *   flags FLAGS           how it is called, as binfmt_misc takes them
 *   cwd PATH
 *   program PATH          what is run, where that is not the first argument
 *   host NAME             what the build takes its machine for, instead of `mesh`
 *   group-id N            its group inside of its user namespace, instead of 1000
 *   jobserver PATH        a FIFO in the new root, to be open in the build at JOBSERVER_FDS
 *   dir HOST PATH         read-only directory        file HOST PATH   read-only file
 *   copy HOST PATH        a copy of that file, which the build may change
 *   default HOST PATH     like copy, unless a layer has something there
 *   rw HOST PATH          writable directory         dev HOST PATH    device
 *   link TARGET PATH      symbolic link (made after all mounts, so that no mount goes through one)
 *   credential NAME=HEX   bytes that the build, and nobody else, can read at /build/credentials/NAME
 *   arg STRING, env NAME=VALUE
 *   group DIR             a control group for all of its processes (of builds that the spawner starts, see spawner.c)
 *   shared                all builds with this word have the same places before it, and after it only mounts and links at /tmp and below /build
 *   plain                 no walls: of the words above only cwd, jobserver, arg, env and group
 *   end
 *
 * The report is lines: `failed STEP`, `builder MESSAGE` (could not be executed), `exited CODE`,
 * `signalled NUMBER`, at the end `usage CPU_MS RSS_BYTES`, and to the spawner perhaps `network` or `root`
 * with a namespace (spare-namespaces.c).
 *
 * Three processes: the monitor (host's pid namespace) waits and reports usage; the init is process 1 of
 * the build's pid namespace, makes the mounts, gives up all rights, and reaps; the build. When the
 * executor dies the kernel kills the monitor, then the init, and with it everything in the namespace.
 * Most builds of a daemon that is root have no monitor of their own: the spawner starts their init.
 *
 * As root, all namespaces but the user namespace belong to the host's root, so the build owns none of
 * its walls. Otherwise they belong to the build's user namespace, in which it has no capability.
 *
 * Needs Linux 5.12 (mount_setattr) for its recursive read-only mounts.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <sys/wait.h>
#include <unistd.h>

/* The newer system calls have one number on all architectures; older headers lack them. */
#define NR_OPEN_TREE 428
#define NR_MOVE_MOUNT 429
#define NR_FSOPEN 430
#define NR_FSCONFIG 431
#define NR_FSMOUNT 432
#define NR_PIDFD_OPEN 434
#define NR_CLOSE_RANGE 436
#define NR_MOUNT_SETATTR 442
#define TREE_CLONE 1u
#define TREE_CLOEXEC ((unsigned)O_CLOEXEC)
#define TREE_RECURSIVE 0x8000u
#define TREE_NOFOLLOW 0x100u
#define EMPTY_PATH 0x1000u
#define MOVE_FROM_EMPTY_PATH 4u
#define CLOSE_ON_EXEC 4u
#define FS_CLOEXEC 1u
#define FS_SET_FLAG 0u
#define FS_SET_STRING 1u
#define FS_CREATE 6u
#define ATTR_RDONLY 1u
#define ATTR_NOSUID 2u
#define ATTR_NODEV 4u
#define ATTR_NOEXEC 8u
#define ATTR_IDMAP 0x00100000u
struct attributes {
	uint64_t set, clear, propagation, userns;
};

#define INNER_ID 1000
#define STATUS_FD 3
/* Descriptors of an init that the spawner has started. */
#define SPAWNER_FD 4 /* the pidfd of the spawner */
#define SWEEPER_FD 5 /* the socket of sweeper.c */
#define SHARED_ROOT_FD 6 /* the mount namespace of spare-namespaces.c */
#define SPEC_BYTES_MAX (256u * 1024 * 1024)
#define PATH_BYTES_MAX 4096u
#define LAYERS_MAX 8
#define CREDENTIALS_MAX 16
#define GROUPS_MAX 8
/* A build with more mounts of its own makes its whole root: each takes a descriptor on the way into a shared one. */
#define TAKEN_MAX 512
#define OPEN_FILES_SOFT 1024u
/* Far from those that scripts use themselves; src/build/jobserver/build-jobs.ts tells tools of the same. */
static const int JOBSERVER_FDS[] = {198, 199};

struct spec {
	char *bytes;
	size_t size;
	uid_t uid;
	gid_t gid;
	pid_t parent;
	gid_t inner_gid;
	const char *root, *cwd, *jobserver, *program, *host;
	int network, linux32, fixed_addresses, terminal;
	const char *layers[LAYERS_MAX], *changes, *emulator, *binary, *flags;
	int layer_count, in_memory;
	const char *overlay, *upper, *scratch;
	const char *credentials[CREDENTIALS_MAX];
	int credential_count;
	/* Of builds that the spawner starts. */
	const char *groups[GROUPS_MAX];
	int group_count, plain;
	int is_init; /* this process is the first of a new pid namespace */
	size_t shared_size; /* of the words up to `shared`; 0 where all places are made for this build alone */
	int has_root; /* SHARED_ROOT_FD is a mount namespace that has those places */
	int offers_network; /* its network namespace may serve a later build: spare-namespaces.c */
	int has_network; /* this process has entered the namespace of an earlier build */
	int id_map; /* as root: the user namespace through which layers are seen */
	char **argv, **env;
};

static void report(const char *kind, const char *format, va_list values)
{
	char text[8192];
	int used = snprintf(text, sizeof text, "%s ", kind);
	int more = vsnprintf(text + used, sizeof text - (size_t)used - 1, format, values);
	size_t length = strnlen(text, (size_t)(used + (more < 0 ? 0 : more)));
	if (length > sizeof text - 2) length = sizeof text - 2;
	for (size_t i = 0; i < length; i++) /* one line, whatever is in a path */
		if ((unsigned char)text[i] < ' ') text[i] = '?';
	text[length++] = '\n';
	for (size_t sent = 0; sent < length;) {
		ssize_t count = send(STATUS_FD, text + sent, length - sent, MSG_NOSIGNAL);
		if (count < 0 && errno == EINTR) continue;
		if (count < 0) return;
		sent += (size_t)count;
	}
}

__attribute__((format(printf, 2, 3))) static void tell(const char *kind, const char *format, ...)
{
	va_list values;
	va_start(values, format);
	report(kind, format, values);
	va_end(values);
}

__attribute__((noreturn, format(printf, 1, 2))) static void fail(const char *format, ...)
{
	va_list values;
	va_start(values, format);
	report("failed", format, values);
	va_end(values);
	_exit(125);
}

#define check(call, ...) do { if ((call) < 0) fail_errno(__VA_ARGS__); } while (0)
__attribute__((noreturn, format(printf, 1, 2))) static void fail_errno(const char *format, ...)
{
	int number = errno;
	char text[6000];
	va_list values;
	va_start(values, format);
	vsnprintf(text, sizeof text, format, values);
	va_end(values);
	fail("%s: %s", text, strerror(number));
}

static void write_file(const char *path, const char *text)
{
	int fd = open(path, O_WRONLY | O_CLOEXEC);
	check(fd, "open %s", path);
	check(write(fd, text, strlen(text)), "write \"%s\" to %s", text, path);
	close(fd);
}

/* ---- the specification ---- */

static const char *next_string(const struct spec *spec, size_t *at)
{
	if (*at >= spec->size) fail("the specification has no end");
	const char *text = spec->bytes + *at;
	*at += strlen(text) + 1; /* read_spec() made sure that the last byte is NUL */
	return text;
}

static unsigned number_of(const char *text)
{
	char *end;
	errno = 0;
	unsigned long value = strtoul(text, &end, 10);
	if (errno != 0 || end == text || *end != 0 || *text < '0' || *text > '9' || value >= UINT32_MAX)
		fail("\"%s\" in the specification is not a number", text);
	return (unsigned)value;
}

/* Absolute, without empty, `.` and `..` segments, and short enough to be opened. */
static const char *path_of(const char *path)
{
	size_t length = strlen(path);
	int ok = length > 1 && length < PATH_BYTES_MAX && path[0] == '/' && path[length - 1] != '/';
	for (const char *at = path; ok && at != NULL; at = strchr(at + 1, '/')) {
		size_t segment = strcspn(at + 1, "/");
		ok = segment > 0 && !(segment == 1 && at[1] == '.') && !(segment == 2 && at[1] == '.' && at[2] == '.');
	}
	if (!ok) fail("\"%s\" in the specification is not a canonical path", path);
	return path;
}

static int is_mount(const char *key)
{
	return !strcmp(key, "dir") || !strcmp(key, "file") || !strcmp(key, "copy") || !strcmp(key, "default") || !strcmp(key, "rw") || !strcmp(key, "dev") || !strcmp(key, "link");
}

/* Keys without a value. */
static int is_flag(const char *key)
{
	return !strcmp(key, "network") || !strcmp(key, "linux32") || !strcmp(key, "fixed-addresses") ||
		!strcmp(key, "terminal") || !strcmp(key, "plain") || !strcmp(key, "shared") || !strcmp(key, "in-memory");
}

static void add_layer(struct spec *spec, const char *path)
{
	if (spec->layer_count == LAYERS_MAX) fail("the specification has more than %d layers", LAYERS_MAX);
	spec->layers[spec->layer_count++] = path_of(path);
}

static void add_credential(struct spec *spec, const char *text)
{
	if (spec->credential_count == CREDENTIALS_MAX) fail("the specification has more than %d credentials", CREDENTIALS_MAX);
	spec->credentials[spec->credential_count++] = text;
}

static void add_group(struct spec *spec, const char *path)
{
	if (spec->group_count == GROUPS_MAX) fail("the specification has more than %d groups", GROUPS_MAX);
	spec->groups[spec->group_count++] = path_of(path);
}

/* Reads until the executor closes its side for writing. */
static void read_spec(struct spec *spec)
{
	size_t room = 0;
	for (;;) {
		if (spec->size == room) {
			room = room == 0 ? 64 * 1024 : room * 2;
			if (room > SPEC_BYTES_MAX) fail("the specification has more than %u bytes", SPEC_BYTES_MAX);
			spec->bytes = realloc(spec->bytes, room);
			if (spec->bytes == NULL) fail("no memory for the specification");
		}
		ssize_t count = read(STATUS_FD, spec->bytes + spec->size, room - spec->size);
		if (count < 0 && errno == EINTR) continue;
		check(count, "read the specification");
		if (count == 0) break;
		spec->size += (size_t)count;
	}
	if (spec->size == 0 || spec->bytes[spec->size - 1] != 0) fail("the specification ended early");
}

static void parse_spec(struct spec *spec)
{
	size_t strings = 0, args = 0, envs = 0;
	for (size_t i = 0; i < spec->size; i++) strings += spec->bytes[i] == 0;
	spec->argv = calloc(strings + 1, sizeof *spec->argv);
	spec->env = calloc(strings + 1, sizeof *spec->env);
	if (spec->argv == NULL || spec->env == NULL) fail("no memory for the specification");
	int has_uid = 0, has_gid = 0, own_mounts = 0;
	for (size_t at = 0;;) {
		const char *key = next_string(spec, &at);
		if (!strcmp(key, "end")) break;
		if (is_flag(key)) {
			if (!strcmp(key, "network")) spec->network = 1;
			else if (!strcmp(key, "linux32")) spec->linux32 = 1;
			else if (!strcmp(key, "fixed-addresses")) spec->fixed_addresses = 1;
			else if (!strcmp(key, "plain")) spec->plain = 1;
			else if (!strcmp(key, "shared")) spec->shared_size = at;
			else if (!strcmp(key, "in-memory")) spec->in_memory = 1;
			else spec->terminal = 1;
			continue;
		}
		const char *value = next_string(spec, &at);
		if (!strcmp(key, "uid")) has_uid = 1, spec->uid = number_of(value);
		else if (!strcmp(key, "gid")) has_gid = 1, spec->gid = number_of(value);
		else if (!strcmp(key, "parent")) spec->parent = (pid_t)number_of(value);
		else if (!strcmp(key, "root")) spec->root = path_of(value);
		else if (!strcmp(key, "cwd")) spec->cwd = path_of(value);
		else if (!strcmp(key, "program")) spec->program = value;
		else if (!strcmp(key, "host")) spec->host = value;
		else if (!strcmp(key, "group-id")) spec->inner_gid = number_of(value);
		else if (!strcmp(key, "jobserver")) spec->jobserver = path_of(value);
		else if (!strcmp(key, "layer")) add_layer(spec, value);
		else if (!strcmp(key, "changes")) spec->changes = path_of(value);
		else if (!strcmp(key, "overlay")) spec->overlay = path_of(value);
		else if (!strcmp(key, "upper")) spec->upper = path_of(value);
		else if (!strcmp(key, "scratch")) spec->scratch = path_of(value);
		else if (!strcmp(key, "emulator")) spec->emulator = path_of(value);
		else if (!strcmp(key, "binary")) spec->binary = value;
		else if (!strcmp(key, "flags")) spec->flags = value;
		else if (!strcmp(key, "credential")) add_credential(spec, value);
		else if (!strcmp(key, "group")) add_group(spec, value);
		else if (!strcmp(key, "arg")) spec->argv[args++] = (char *)value;
		else if (!strcmp(key, "env")) spec->env[envs++] = (char *)value;
		else if (is_mount(key)) {
			path_of(next_string(spec, &at));
			own_mounts += spec->shared_size > 0 && strcmp(key, "link");
		} else fail("unknown key \"%s\" in the specification", key);
	}
	if ((!spec->plain && (!has_uid || !has_gid || spec->root == NULL)) || spec->parent == 0 || spec->cwd == NULL || args == 0)
		fail("the specification is not complete");
	if ((spec->layer_count > 0) != (spec->changes != NULL || spec->in_memory) || (spec->emulator == NULL) != (spec->binary == NULL) || (spec->emulator == NULL) != (spec->flags == NULL) ||
		(spec->overlay == NULL) != (spec->upper == NULL) || (spec->overlay == NULL) != (spec->scratch == NULL))
		fail("the specification has only some of the words that belong together");
	/* Only root can enter the mount namespace of another build, and only an init can take its /proc along. */
	if (spec->uid == geteuid() || !spec->is_init || own_mounts > TAKEN_MAX) spec->shared_size = 0;
}

/* ---- files and network ---- */

#include "new-root.c"

static void loopback_up(void)
{
	struct ifreq request = {0};
	strcpy(request.ifr_name, "lo");
	int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
	check(fd, "open a socket");
	request.ifr_flags = IFF_UP;
	check(ioctl(fd, SIOCSIFFLAGS, &request), "bring the loopback up (a container needs the capability NET_ADMIN)");
	close(fd);
}

/* ---- rights ---- */

static void enter_user_namespace(unsigned inner_uid, unsigned inner_gid, uid_t uid, gid_t gid, int flags)
{
	char map[64];
	check(unshare(CLONE_NEWUSER | flags), "unshare a user namespace");
	write_file("/proc/self/setgroups", "deny");
	snprintf(map, sizeof map, "%u %u 1", inner_uid, uid);
	write_file("/proc/self/uid_map", map);
	snprintf(map, sizeof map, "%u %u 1", inner_gid, gid);
	write_file("/proc/self/gid_map", map);
}

/*
 * Lets the kernel run the build's foreign programs by the emulator: for this user namespace alone, with a
 * file that is opened now, so that the build does not see it (Linux 6.7).
 */
static void register_emulator(const struct spec *spec, int emulator)
{
	char line[1024];
	int length = snprintf(line, sizeof line, ":mesh:M:%s:/proc/self/fd/%d:%s", spec->binary, emulator, spec->flags);
	if (length < 0 || (size_t)length >= sizeof line) fail("the format of foreign programs is too long");
	check(mount("binfmt_misc", "/proc/sys/fs/binfmt_misc", "binfmt_misc", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL),
		"mount binfmt_misc in a user namespace (needs Linux 6.7)");
	write_file("/proc/sys/fs/binfmt_misc/register", line);
	struct attributes attributes = {.set = ATTR_RDONLY}; /* its files are those of whom the build is outside */
	check(syscall(NR_MOUNT_SETATTR, AT_FDCWD, "/proc/sys/fs/binfmt_misc", 0u, &attributes, sizeof attributes), "make binfmt_misc read-only");
	close(emulator);
}

#include "mesh-filter.c"

/* Gives up all capabilities for ever, here and after any exec. */
static void drop_rights(gid_t gid)
{
	/* A new user namespace would be a new set of capabilities, and much more of the kernel to attack. */
	write_file("/proc/sys/user/max_user_namespaces", "0");
	for (int capability = 0; prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) == 0; capability++) continue;
	if (errno != EINVAL) fail_errno("drop the bounding set");
	check(prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0), "clear the ambient capabilities");
	struct __user_cap_header_struct head = {.version = _LINUX_CAPABILITY_VERSION_3};
	struct __user_cap_data_struct none[2] = {{0}};
	check(syscall(SYS_capset, &head, none), "drop the capabilities");
	check(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "set no_new_privs");
	apply_filter(gid);
}

static void limit(int resource, rlim_t soft)
{
	struct rlimit value;
	check(getrlimit(resource, &value), "getrlimit");
	value.rlim_cur = value.rlim_max < soft ? value.rlim_max : soft;
	check(setrlimit(resource, &value), "setrlimit");
}

/* ---- the three processes ---- */

/* make 4.2 and 4.3 take their tokens from inherited descriptors alone. */
static void open_jobserver(const char *path)
{
	for (int i = 0; i < 2; i++) {
		int fd = open(path, O_RDWR | O_CLOEXEC); /* never waits for another end */
		check(fd, "open %s", path);
		check(dup2(fd, JOBSERVER_FDS[i]), "place a descriptor of %s", path);
		close(fd);
	}
}

/* What a terminal sends to everybody in its foreground. */
static void handle_terminal(void (*handler)(int))
{
	static const int signals[] = {SIGINT, SIGQUIT, SIGTSTP, SIGTTOU, SIGTTIN};
	for (size_t i = 0; i < sizeof signals / sizeof *signals; i++) signal(signals[i], handler);
}

/*
 * Whether the file is a script with Windows line ends: the kernel then looks for the interpreter "/bin/sh\r", which
 * does not exist.
 */
static int has_windows_lines(const char *path)
{
	char head[256] = {0};
	int file = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t length = file < 0 ? 0 : read(file, head, sizeof head - 1);
	const char *end = strchr(head, '\n');
	return length > 2 && head[0] == '#' && head[1] == '!' && end != NULL && end[-1] == '\r';
}

__attribute__((noreturn)) static void run_build(const struct spec *spec)
{
	if (spec->terminal) {
		/* A group that this pid namespace knows, for a shell gives the terminal back to the one it began with. */
		check(setpgid(0, 0), "setpgid");
		tcsetpgrp(STDIN_FILENO, getpid()); /* fails where there is no terminal, and is not needed there */
		handle_terminal(SIG_DFL);
	} else check(setsid(), "setsid");
	if (spec->linux32) check(personality(PER_LINUX32), "set the personality linux32");
	if (spec->fixed_addresses) personality((spec->linux32 ? PER_LINUX32 : PER_LINUX) | ADDR_NO_RANDOMIZE);
	check(chdir(spec->cwd), "chdir %s", spec->cwd);
	if (spec->jobserver != NULL) open_jobserver(spec->jobserver);
	umask(022);
	sigset_t none;
	sigemptyset(&none);
	sigprocmask(SIG_SETMASK, &none, NULL);
	environ = spec->env; /* execvp looks the builder up in the build's own PATH */
	const char *program = spec->program == NULL ? spec->argv[0] : spec->program;
	execvp(program, spec->argv);
	const char *why = strerror(errno);
	tell("builder", "%s: %s", program,
		has_windows_lines(program) ? "it has Windows line ends: save it with those of Unix (LF)" : why);
	_exit(127);
}

/* Returns when no other process of the namespace is alive. `lifeline` can be read once the parent is dead. */
static void run_init(const struct spec *spec, int as_root, int lifeline)
{
	int emulator = -1;
	if (spec->emulator != NULL) check(emulator = open(spec->emulator, O_RDONLY | O_CLOEXEC), "open %s", spec->emulator);
	make_root(spec, as_root);
	const char *host = spec->host == NULL ? "mesh" : spec->host;
	check(sethostname(host, strlen(host)), "sethostname (a container needs seccomp=unconfined)");
	check(setdomainname("(none)", 6), "setdomainname");
	if (!spec->network) loopback_up();
	write_file("/proc/self/oom_score_adj", "500"); /* rather a build than the daemon */
	limit(RLIMIT_CORE, 0);
	limit(RLIMIT_NOFILE, OPEN_FILES_SOFT);
	if (as_root) {
		check(setgroups(0, NULL), "setgroups");
		check(setresgid(spec->gid, spec->gid, spec->gid), "setresgid %u", spec->gid);
		check(setresuid(spec->uid, spec->uid, spec->uid), "setresuid %u", spec->uid);
		check(prctl(PR_SET_DUMPABLE, 1, 0, 0, 0), "set dumpable"); /* else /proc/self is not ours */
	}
	uid_t uid = as_root ? spec->uid : 0; /* main() made this process root of its own user namespace */
	gid_t gid = as_root ? spec->gid : 0;
	if (emulator >= 0) {
		/* Root of a namespace of its own makes it known there; the build is in one below, which inherits it. */
		enter_user_namespace(0, 0, uid, gid, CLONE_NEWNS);
		register_emulator(spec, emulator);
		uid = gid = 0;
	}
	gid_t inner_gid = spec->inner_gid == 0 ? INNER_ID : spec->inner_gid;
	enter_user_namespace(INNER_ID, inner_gid, uid, gid, 0);
	drop_rights(inner_gid);
	check(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0), "set not dumpable"); /* the build may not trace its init */
	/* A change of rights clears the parent-death signal, so it comes last; the descriptors tell of an earlier death. */
	check(prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0), "set the parent-death signal");
	struct pollfd parent[] = {{.fd = lifeline, .events = POLLIN}, {.fd = STATUS_FD}};
	if (poll(parent, 2, 0) != 0) _exit(125);
	close(lifeline);

	pid_t build = vfork(); /* nothing of this process is copied for a child that only prepares its exec */
	check(build, "fork");
	if (build == 0) run_build(spec);
	int status;
	for (pid_t pid = 0; pid != build;) {
		pid = waitpid(-1, &status, 0);
		if (pid < 0 && errno != EINTR) fail_errno("wait for the build");
	}
	kill(-1, SIGKILL);
	while (waitpid(-1, NULL, 0) > 0 || errno == EINTR) continue;
	if (WIFSIGNALED(status)) tell("signalled", "%d", WTERMSIG(status));
	else tell("exited", "%d", WEXITSTATUS(status));
}

static long long cpu_ms(const struct rusage *usage)
{
	return 1000LL * (usage->ru_utime.tv_sec + usage->ru_stime.tv_sec) + (usage->ru_utime.tv_usec + usage->ru_stime.tv_usec) / 1000;
}

/* Starts the init, and waits for it. */
static void run_monitor(const struct spec *spec, int as_root)
{
	check(prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0), "set the parent-death signal");
	if (getppid() != spec->parent) fail("the executor %d is gone", spec->parent);
	int lifeline[2];
	check(pipe2(lifeline, O_CLOEXEC), "make a pipe");
	pid_t init = fork();
	check(init, "fork the init");
	if (init == 0) {
		close(lifeline[1]);
		run_init(spec, as_root, lifeline[0]);
		_exit(0);
	}
	int status;
	struct rusage usage;
	while (wait4(init, &status, 0, &usage) < 0)
		if (errno != EINTR) fail_errno("wait for the init");
	if (spec->terminal) tcsetpgrp(STDIN_FILENO, getpgrp());
	tell("usage", "%lld %lld", cpu_ms(&usage), 1024LL * usage.ru_maxrss);
}

#include "build-log.c"
#include "spare-namespaces.c"
#include "sweeper.c"

/* Runs the build behind its walls, and waits for it. */
static int wall_in(struct spec *spec)
{
	/* The session keyring of whoever started the daemon is none of the build's business. */
	if (syscall(SYS_keyctl, 1 /* join a session keyring */, NULL) < 0 && errno != ENOSYS) fail_errno("leave the session keyring (a container needs seccomp=unconfined)");

	int as_root = spec->uid != geteuid();
	if (spec->shared_size > 0 && !take_places(spec)) spec->shared_size = 0;
	int namespaces = (spec->shared_size > 0 ? 0 : CLONE_NEWNS) | CLONE_NEWIPC | CLONE_NEWUTS | (spec->is_init ? 0 : CLONE_NEWPID) | (spec->network || spec->has_network ? 0 : CLONE_NEWNET);
	/* While our children's ids are those of /proc. */
	if (as_root && spec->layer_count > 0) spec->id_map = open_id_map(spec);
	if (as_root) check(unshare(namespaces), "unshare namespaces as root (a container needs the capability SYS_ADMIN)");
	else enter_user_namespace(0, 0, spec->uid, spec->gid, namespaces); /* mounting devpts needs a root user in the namespace */
	struct network network = spec->offers_network ? watch_network() : (struct network){-1, -1, -1};
	if (spec->shared_size > 0) enter_shared_root(spec);
	if (spec->has_root) close(SHARED_ROOT_FD);
	if (spec->is_init) run_init(spec, as_root, SPAWNER_FD);
	else run_monitor(spec, as_root);
	if (spec->offers_network) offer_network(network);
	if (spec->is_init) leave_mounts(spec);
	return 0;
}

#include "spawner.c"
#include "file-watcher.c"

int main(int count, char **arguments)
{
	if (getenv("MESH_WATCHER") != NULL && count > 1) watch_files(arguments + 1);
	check(syscall(NR_CLOSE_RANGE, 3u, ~0u, CLOSE_ON_EXEC), "close_range (needs Linux 5.11)");
	if (getenv("MESH_SPAWNER") != NULL) serve();
	struct spec spec = {.id_map = -1};
	read_spec(&spec);
	parse_spec(&spec);
	if (spec.terminal) handle_terminal(SIG_IGN);
	return wall_in(&spec);
}
