/*
 * A builder that writes to $out what its sandbox shows and allows, one `NAME: VALUE` a line. It is linked statically.
 * Its inputs $left and $right are equal directories, and $first and $second are files that equal one of theirs.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/netlink.h>
#include <sched.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/personality.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <termios.h>
#include <unistd.h>

#define COUNT(array) (sizeof array / sizeof *array)

static FILE *out;

__attribute__((format(printf, 1, 2))) static char *text(const char *format, ...)
{
	char *made;
	va_list values;
	va_start(values, format);
	int number = errno;
	if (vasprintf(&made, format, values) < 0) exit(1);
	errno = number;
	va_end(values);
	return made;
}

static void fact(const char *name, const char *value)
{
	fprintf(out, "%s: %s\n", name, value);
	fflush(out);
}

static void call(const char *name, long result)
{
	fact(name, result < 0 ? strerrorname_np(errno) : "ok");
}

static void mode(const char *name, const char *path)
{
	struct stat found;
	fact(name, lstat(path, &found) < 0 ? strerrorname_np(errno) : text("%o", found.st_mode));
}

static void content(const char *path)
{
	char bytes[1024] = "";
	if (read(open(path, O_RDONLY), bytes, sizeof bytes - 1) < 0) strcpy(bytes, "unreadable");
	for (char *at = bytes; (at = strchr(at, '\n')) != NULL;) *at = ' ';
	fact(text("read %s", path), bytes);
}

static void list(const char *path)
{
	struct dirent **names;
	const char *all = "";
	for (int count = scandir(path, &names, NULL, alphasort), at = 0; at < count; at++)
		if (strcmp(names[at]->d_name, "kvm") != 0) all = text("%s %s", all, names[at]->d_name);
	fact(text("list %s", path), all);
}

static void probe_process(void)
{
	fact("user and group", text("%d %d", getuid(), getgid()));
	fact("process ID", text("%d", getpid()));
	fact("session leader", text("%d", getsid(0) == getpid()));
	fact("directory", getcwd(NULL, 0));
	for (char **variable = environ; *variable != NULL; variable++)
		fact(text("$%.*s", (int)strcspn(*variable, "="), *variable), strchr(*variable, '=') + 1);
	const char *order = "";
	for (char **variable = environ; *variable != NULL; variable++)
		order = text("%s %.*s", order, (int)strcspn(*variable, "="), *variable);
	fact("order of variables", order);
	call("adjtimex", adjtimex(&(struct timex){0}));
	struct utsname names;
	uname(&names);
	fact("uname", text("%s %s %s", names.nodename, names.domainname, names.machine));
	fact("personality", text("%x", personality(0xffffffff)));
	struct termios terminal = {0};
	tcgetattr(STDOUT_FILENO, &terminal);
	fact("terminals", text("%d %d %d, flags %o", isatty(0), isatty(1), isatty(2), terminal.c_oflag));
	call("open /dev/tty", open("/dev/tty", O_WRONLY));
	call("open /dev/stdout", open("/dev/stdout", O_WRONLY));
	static const int limits[] = {RLIMIT_NOFILE, RLIMIT_CORE, RLIMIT_STACK};
	static const char *const limited[] = {"open files", "core files", "the stack"};
	for (size_t i = 0; i < COUNT(limits); i++) {
		struct rlimit limit;
		getrlimit(limits[i], &limit);
		fact(text("limit of %s", limited[i]), text("%lld", (long long)limit.rlim_cur));
	}
	FILE *status = fopen("/proc/self/status", "r");
	for (char name[64], value[256]; fscanf(status, " %63[^:]:%255[^\n]", name, value) == 2;)
		if (strstr(" Umask SigBlk NoNewPrivs Seccomp CapEff ", text(" %s ", name)) != NULL)
			fact(name, value + strspn(value, "\t"));
}

static void probe_root(void)
{
	static const char *const listed[] = {"/", "/etc", "/dev", "/dev/pts", "/bin", "/tmp"};
	for (size_t i = 0; i < COUNT(listed); i++) list(listed[i]);
	static const char *const paths[] = {"/", "/tmp", ".", "/etc", "/etc/passwd", "/bin/sh", "/dev/shm", "/dev/ptmx"};
	for (size_t i = 0; i < COUNT(paths); i++) mode(text("mode of %s", paths[i]), paths[i]);
	struct stat top;
	fact("group of /", stat("/", &top) == 0 && top.st_gid == getegid() ? "the builder's" : "another");
	mode("mode of the store", getenv("NIX_STORE"));
	content("/etc/passwd");
	content("/etc/group");
	content("/etc/hosts");
	const char *shell = realpath("/bin/sh", NULL);
	fact("real path of /bin/sh", shell == NULL ? "none" : shell);
	static const char *const created[] = {"/x", "/etc/x", "/dev/shm/x", "/tmp/x", "/var/tmp/x"};
	for (size_t i = 0; i < COUNT(created); i++) call(text("create %s", created[i]), creat(created[i], 0644));
	call("rename from /tmp", rename("/tmp/x", "moved"));
	close(creat("/tmp/y", 0644));
	const char *stored = text("%s/moved", getenv("NIX_STORE"));
	call("rename to the store", rename("/tmp/y", stored));
	unlink(stored);
	fact("owner of /tmp", stat("/tmp", &top) == 0 && top.st_uid == geteuid() ? "the builder" : "another");
}

static void probe_inputs(void)
{
	const char *left = getenv("left"), *right = getenv("right");
	const char *equal[] = {text("%s/small", left), text("%s/small-twin", left), text("%s/small", right),
		getenv("first"), getenv("second"), text("%s/large", left), text("%s/large-twin", left),
		text("%s/large", right)};
	struct stat files[COUNT(equal)];
	int shared = 0;
	for (size_t i = 0; i < COUNT(equal); i++) {
		if (stat(equal[i], &files[i]) < 0) exit(2);
		for (size_t j = 0; j < i; j++) shared += files[i].st_ino == files[j].st_ino;
	}
	fact("pairs of inputs with one inode", text("%d", shared));
	fact("time of an input", text("%lld", (long long)files[0].st_mtime));
	fact("owner of an input", files[0].st_uid == geteuid() ? "the builder" : "another");
	struct stat only;
	stat(text("%s/only", left), &only);
	stat(text("%s/only", right), &files[0]);
	fact("links of an input", text("%d", (int)(only.st_nlink + files[0].st_nlink)));
	mode("mode of an input", equal[0]);
	mode("mode of an input directory", left);
	call("write an input", open(equal[0], O_WRONLY));
	call("chmod an input", chmod(equal[0], 04755));
	call("link an input", link(equal[0], "link"));
}

static void probe_metadata(void)
{
	char bytes[64];
	close(creat("file", 0644));
	mkdir("directory", 0755);
	call("chmod u+s", chmod("file", 04755));
	mode("mode after chmod u+s", "file");
	call("chmod g+s", chmod("directory", 02755));
	call("chmod +t", chmod("directory", 01755));
	close(creat("created", 04755));
	mode("mode of a file created with u+s", "created");
	call("chown", chown("file", 0, 0));
	gid_t groups[64];
	int refused = 0;
	for (int at = getgroups(COUNT(groups), groups); at-- > 0;) refused += chown("file", -1, groups[at]) < 0;
	call("getgroups with a negative size", syscall(SYS_getgroups, -1, groups));
	fact("groups that cannot own a file", text("%d", refused));
	call("setxattr", setxattr("file", "user.a", "b", 1, 0));
	call("getxattr", getxattr("file", "user.a", bytes, sizeof bytes));
	call("listxattr", listxattr("file", bytes, sizeof bytes));
	call("removexattr", removexattr("file", "user.a"));
	call("mkfifo", mkfifo("fifo", 0644));
}

static void probe_kernel(void)
{
	static const struct {
		const char *name;
		int family, type, protocol;
	} sockets[] = {{"netlink route", AF_NETLINK, SOCK_RAW, NETLINK_ROUTE},
		{"netlink uevent", AF_NETLINK, SOCK_RAW, NETLINK_KOBJECT_UEVENT},
		{"netlink diag", AF_NETLINK, SOCK_RAW, NETLINK_SOCK_DIAG},
		{"netlink generic", AF_NETLINK, SOCK_RAW, NETLINK_GENERIC}, {"IPv6", AF_INET6, SOCK_STREAM, 0},
		{"raw", AF_INET, SOCK_RAW, 1}, {"packet", AF_PACKET, SOCK_RAW, 0}};
	for (size_t i = 0; i < COUNT(sockets); i++)
		call(text("socket %s", sockets[i].name), socket(sockets[i].family, sockets[i].type, sockets[i].protocol));
	call("open a terminal", posix_openpt(O_RDWR | O_NOCTTY));
	char zeros[120] = {0};
	call("openat2", syscall(437, AT_FDCWD, ".", zeros, 24));
	call("io_uring", syscall(425, 1, zeros));
	call("keyctl", syscall(SYS_keyctl, 0 /* get the ID */, -2 /* of the process's keyring */, 0));
	if (fork() == 0) {
		call("user namespace", unshare(CLONE_NEWUSER));
		_exit(0);
	}
	wait(NULL);
}

int main(void)
{
	if ((out = fopen(getenv("out"), "w")) == NULL) return 1;
	probe_process();
	probe_root();
	probe_inputs();
	probe_metadata();
	probe_kernel();
	return 0;
}
