/* The system calls that name a file or a process, and their arguments. Include it after resolve.c. */

#define NONE (-1)

enum action {
	LOOK,
	ACCESS,
	STAT,
	STATX,
	OPEN,
	START,
	LIST,
	CREATE,
	MAKE_DIRECTORY,
	CHANGE,
	REMOVE,
	RENAME,
	LINK,
	SOCKET,
	LOCK,
	PROCESS,
	LIMIT
};

/* The numbers are positions of arguments. `flags` has AT_SYMLINK_NOFOLLOW, and `more` depends on the action. */
static const struct call {
	long number;
	enum action action;
	signed char directory, path, follows, flags, more;
} CALLS[] = {
/* clang-format off */
#ifdef SYS_open
	{SYS_open, OPEN, NONE, 0, 1, NONE, 1}, {SYS_creat, OPEN, NONE, 0, 1, NONE, NONE},
	{SYS_stat, STAT, NONE, 0, 1, NONE, 1}, {SYS_lstat, STAT, NONE, 0, 0, NONE, 1},
	{SYS_access, ACCESS, NONE, 0, 1, NONE, 1}, {SYS_readlink, LOOK, NONE, 0, 0, NONE, NONE},
	{SYS_getdents, LIST, 0, NONE, 0, NONE, NONE}, {SYS_mkdir, MAKE_DIRECTORY, NONE, 0, 0, NONE, NONE},
	{SYS_mknod, CREATE, NONE, 0, 0, NONE, NONE}, {SYS_symlink, CREATE, NONE, 1, 0, NONE, NONE},
	{SYS_chmod, CHANGE, NONE, 0, 1, NONE, NONE}, {SYS_utime, CHANGE, NONE, 0, 1, NONE, NONE},
	{SYS_utimes, CHANGE, NONE, 0, 1, NONE, NONE}, {SYS_futimesat, CHANGE, 0, 1, 1, NONE, NONE},
	{SYS_unlink, REMOVE, NONE, 0, 0, NONE, NONE}, {SYS_rmdir, REMOVE, NONE, 0, 0, NONE, NONE},
	{SYS_rename, RENAME, NONE, 0, 0, NONE, 1}, {SYS_link, LINK, NONE, 0, 0, NONE, 1},
#endif
	{SYS_openat, OPEN, 0, 1, 1, NONE, 2}, {SYS_fstat, STAT, 0, NONE, 0, NONE, 1},
	{SYS_newfstatat, STAT, 0, 1, 1, 3, 2}, {SYS_statx, STATX, 0, 1, 1, 2, 4},
	{SYS_faccessat, ACCESS, 0, 1, 1, NONE, 2}, {SYS_faccessat2, ACCESS, 0, 1, 1, 3, 2},
	{SYS_readlinkat, LOOK, 0, 1, 0, NONE, NONE}, {SYS_chdir, LOOK, NONE, 0, 1, NONE, NONE},
	{SYS_statfs, LOOK, NONE, 0, 1, NONE, NONE}, {SYS_inotify_add_watch, LOOK, NONE, 1, 1, NONE, NONE},
	{SYS_execve, START, NONE, 0, 1, NONE, NONE}, {SYS_execveat, START, 0, 1, 1, 4, NONE},
	{SYS_getdents64, LIST, 0, NONE, 0, NONE, NONE}, {SYS_mkdirat, MAKE_DIRECTORY, 0, 1, 0, NONE, NONE},
	{SYS_mknodat, CREATE, 0, 1, 0, NONE, NONE}, {SYS_symlinkat, CREATE, 1, 2, 0, NONE, NONE},
	{SYS_fchmod, CHANGE, 0, NONE, 0, NONE, NONE}, {SYS_fchmodat, CHANGE, 0, 1, 1, NONE, NONE},
	{SYS_utimensat, CHANGE, 0, 1, 1, 3, NONE}, {SYS_truncate, CHANGE, NONE, 0, 1, NONE, NONE},
	{SYS_unlinkat, REMOVE, 0, 1, 0, NONE, NONE}, {SYS_linkat, LINK, 0, 1, 0, NONE, 3},
	{SYS_renameat, RENAME, 0, 1, 0, NONE, 3}, {SYS_renameat2, RENAME, 0, 1, 0, NONE, 3},
	{SYS_connect, SOCKET, NONE, NONE, 1, NONE, NONE}, {SYS_bind, SOCKET, NONE, NONE, 0, NONE, NONE},
	{SYS_sendmsg, SOCKET, NONE, NONE, 1, NONE, NONE},
	{SYS_flock, LOCK, 0, NONE, 0, NONE, NONE}, {SYS_fcntl, LOCK, 0, NONE, 0, NONE, NONE},
	{SYS_prlimit64, LIMIT, NONE, NONE, 0, NONE, 0}, {SYS_setrlimit, LIMIT, NONE, NONE, 0, NONE, NONE},
#define OF_PROCESS(number, position) {number, PROCESS, NONE, NONE, 0, NONE, position}
	OF_PROCESS(SYS_kill, 0), OF_PROCESS(SYS_tkill, 0), OF_PROCESS(SYS_tgkill, 0), OF_PROCESS(SYS_rt_sigqueueinfo, 0),
	OF_PROCESS(SYS_rt_tgsigqueueinfo, 0), OF_PROCESS(SYS_pidfd_open, 0), OF_PROCESS(SYS_getpgid, 0),
	OF_PROCESS(SYS_getsid, 0), OF_PROCESS(SYS_getpriority, 1), OF_PROCESS(SYS_sched_getaffinity, 0),
	OF_PROCESS(SYS_sched_getparam, 0), OF_PROCESS(SYS_sched_getscheduler, 0),
	/* clang-format on */
};

static void copy_memory(pid_t pid, uint64_t address, void *bytes, size_t size, int writes)
{
	const struct iovec own = {bytes, size}, other = {(void *)address, size};
	ssize_t copied =
		writes ? process_vm_writev(pid, &own, 1, &other, 1, 0) : process_vm_readv(pid, &own, 1, &other, 1, 0);
	if (copied < 0 && errno != ESRCH && errno != EFAULT) doubt("unobservable", "");
}

/* Reads no page beyond the text's end. A bad address gives an empty text, and the call then fails by itself. */
static void read_text(pid_t pid, uint64_t address, char text[static PATH_MAX + 1])
{
	memset(text, 0, PATH_MAX + 1);
	for (size_t at = 0, size; address != 0 && at < PATH_MAX && strlen(text) == at; at += size) {
		size = 4096 - (address + at) % 4096;
		if (size > PATH_MAX - at) size = PATH_MAX - at;
		copy_memory(pid, address + at, text + at, size, 0);
	}
}

/* Returns 0 for a message without an address, and -1 for an address that is no path. */
static int read_socket_path(pid_t pid, long number, const uint64_t *words, char *text)
{
	struct sockaddr_un address = {0};
	struct msghdr message = {.msg_name = (void *)words[1], .msg_namelen = (socklen_t)words[2]};
	if (number == SYS_sendmsg) copy_memory(pid, words[1], &message, sizeof message, 0);
	if (number == SYS_sendmsg && (message.msg_name == NULL || message.msg_namelen == 0)) return 0;
	size_t size = message.msg_namelen < sizeof address ? message.msg_namelen : sizeof address;
	copy_memory(pid, (uint64_t)message.msg_name, &address, size, 0);
	if (address.sun_family != AF_UNIX || *address.sun_path == 0) return -1;
	sprintf(text, "%.*s", (int)sizeof address.sun_path, address.sun_path);
	return 1;
}

static const struct call *find_call(long number)
{
	for (const struct call *call = CALLS; call < CALLS + COUNT_OF(CALLS); call++)
		if (call->number == number) return call;
	return NULL;
}

/* The default is for `creat`. */
static uint64_t more_of(const struct call *call, const uint64_t *words)
{
	return call->more == NONE ? O_WRONLY | O_CREAT | O_TRUNC : words[call->more];
}

/* Finds the file of a call, and its path as it is spelled. Returns 1, or what `read_socket_path` does. */
static int resolve_call(
	pid_t pid, const struct call *call, const uint64_t *words, char text[static PATH_MAX + 1], struct place *place)
{
	const uint64_t more = more_of(call, words);
	int follows = call->follows && (call->flags == NONE || !(words[call->flags] & AT_SYMLINK_NOFOLLOW));
	if (call->action == OPEN && ((more & O_NOFOLLOW) || (more & (O_CREAT | O_EXCL | O_PATH)) == (O_CREAT | O_EXCL)))
		follows = 0;
	if (call->number == SYS_linkat) follows = (words[4] & AT_SYMLINK_FOLLOW) != 0;
	*text = 0;
	int names_file = call->action == SOCKET ? read_socket_path(pid, call->number, words, text) : 1;
	if (call->path != NONE) read_text(pid, words[call->path], text);
	if (names_file > 0)
		resolve(pid, call->directory == NONE ? AT_FDCWD : (int)words[call->directory], text, follows, place);
	return names_file;
}

/* Finds the new name of RENAME or LINK. */
static void resolve_target(pid_t pid, const struct call *call, const uint64_t *words, struct place *target)
{
	char text[PATH_MAX + 1];
	read_text(pid, words[call->more], text);
	resolve(pid, call->directory == NONE ? AT_FDCWD : (int)words[2], text, 0, target);
}
