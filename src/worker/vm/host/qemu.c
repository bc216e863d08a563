/* Starts QEMU with the memory and the disk of its guest, and sends it commands (QMP); part of mesh-vm.c. */

/* The descriptors that QEMU inherits. Must match ../qemu-command.ts. */
enum { MEMORY_FD = 10, DISK_FD, MONITOR_FD, SHARE_FD };
#define TEXT_BYTES (16 * 1024)

/* The last bytes that came from a descriptor, as a string. */
struct text {
	int fd;
	size_t length;
	char bytes[TEXT_BYTES + 1];
};

static void move_fd(int fd, int to)
{
	check(fd, "make the descriptor %d of QEMU", to);
	check(dup2(fd, to), "place the descriptor %d of QEMU", to);
	close(fd);
}

/* Creates a socket pair, moves one end to descriptor `to` for QEMU, and returns the other. */
static int socket_for_qemu(int to)
{
	int ends[2];
	check(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), "make a socket");
	move_fd(ends[1], to);
	return ends[0];
}

/* Copies a file, preserving its holes. */
static void copy_sparse(int from, int to)
{
	for (off_t at = 0, end; (at = lseek(from, at, SEEK_DATA)) >= 0;) {
		check(end = lseek(from, at, SEEK_HOLE), "read a snapshot");
		check(lseek(to, at, SEEK_SET), "write a snapshot");
		while (at < end)
			if (sendfile(to, from, &at, (size_t)(end - at)) <= 0) fail_errno("copy a snapshot");
	}
	if (errno != ENXIO) fail_errno("read a snapshot");
}

static void make_memory(uint64_t bytes, const char *snapshot)
{
	move_fd(memfd_create("guest", 0), MEMORY_FD);
	check(ftruncate(MEMORY_FD, (off_t)bytes), "make the memory of the guest");
	if (snapshot == NULL) return;
	int from = open(snapshot, O_RDONLY | O_CLOEXEC);
	check(from, "open %s", snapshot);
	copy_sparse(from, MEMORY_FD);
	close(from);
}

/* Saves the guest's memory as a sparse file, so that restoring it need not copy zero pages. */
static void save_memory(uint64_t bytes, const char *snapshot)
{
	static const unsigned char zeros[4096];
	unsigned char page[sizeof zeros];
	int to = open(snapshot, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644);
	check(to, "make %s", snapshot);
	check(ftruncate(to, (off_t)bytes), "write %s", snapshot);
	for (off_t at = 0; (at = lseek(MEMORY_FD, at, SEEK_DATA)) >= 0; at += (off_t)sizeof page) {
		check(pread(MEMORY_FD, page, sizeof page, at), "read the memory of the guest");
		if (memcmp(page, zeros, sizeof page) != 0 && pwrite(to, page, sizeof page, at) != sizeof page)
			fail_errno("write %s", snapshot);
	}
}

/* Starts a program with its stdout and stderr on `output`. */
static pid_t start_program(char **argv, int output)
{
	pid_t pid = fork();
	check(pid, "fork");
	if (pid > 0) return pid;
	/* Leave the session, so that the terminal's signals reach only the guest. */
	setsid();
	dup2(open("/dev/null", O_RDONLY | O_CLOEXEC), STDIN_FILENO);
	dup2(output, STDOUT_FILENO);
	dup2(output, STDERR_FILENO);
	execv(argv[0], argv);
	dprintf(STDERR_FILENO, "%s: %s\n", argv[0], strerror(errno));
	_exit(127);
}

/*
 * Creates the guest's disk as an unlinked sparse file, and returns the PID of mke2fs. The file system has no journal,
 * and only features that Linux 5.4 supports.
 */
static pid_t make_disk(uint64_t bytes, char *mke2fs, int output)
{
	char path[] = "/build/tmp/disk-XXXXXX", opened[32];
	move_fd(mkstemp(path), DISK_FD);
	check(unlink(path), "unlink %s", path);
	check(ftruncate(DISK_FD, (off_t)bytes), "make a disk of %llu bytes", (unsigned long long)bytes);
	snprintf(opened, sizeof opened, "/proc/self/fd/%d", DISK_FD);
	return start_program(
		(char *[]){mke2fs, "-qF", "-b4096", "-I256", "-i4096", "-m0", "-G256", "-E",
			"nodiscard,lazy_itable_init=1,num_backup_sb=0", "-O",
			"none,filetype,ext_attr,dir_index,extent,flex_bg,sparse_super2,large_file,huge_file,uninit_bg,"
			"dir_nlink,extra_isize",
			opened, NULL},
		output);
}

/*
 * Measures the TSC frequency for an emulated x86 guest, which may hang calibrating it on a busy host. On non-x86 hosts,
 * QEMU's counter is in nanoseconds.
 */
static unsigned long counter_khz(void)
{
#ifdef __x86_64__
	uint64_t ticks[2], ns[2];
	for (int i = 0; i < 2; i++) {
		if (i > 0) usleep(20 * 1000);
		/* Use the fastest of several readings, to discard those that were preempted. */
		uint64_t least = UINT64_MAX;
		for (int reading = 0; reading < 16; reading++) {
			struct timespec now;
			uint64_t before = __builtin_ia32_rdtsc();
			clock_gettime(CLOCK_MONOTONIC_RAW, &now);
			uint64_t took = __builtin_ia32_rdtsc() - before;
			if (took < least)
				least = took, ticks[i] = before, ns[i] = (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
		}
	}
	return (unsigned long)((double)(ticks[1] - ticks[0]) * 1e6 / (double)(ns[1] - ns[0]));
#else
	return 1000000;
#endif
}

/* Appends the available input to `text`. Sets its descriptor to -1 at EOF. */
static void read_text(struct text *text)
{
	if (text->length > TEXT_BYTES * 3 / 4) {
		memmove(text->bytes, text->bytes + text->length - TEXT_BYTES / 2, TEXT_BYTES / 2);
		text->length = TEXT_BYTES / 2;
	}
	ssize_t count = read(text->fd, text->bytes + text->length, TEXT_BYTES - text->length);
	if (count <= 0) text->fd = -1;
	for (ssize_t i = 0, from = (ssize_t)text->length; i < count; i++)
		if (text->bytes[from + i] != 0 && text->bytes[from + i] != '\r')
			text->bytes[text->length++] = text->bytes[from + i];
	text->bytes[text->length] = 0;
}

/* Removes the first complete line that contains `words`. Returns whether there was one. */
static int take_line(struct text *text, const char *words)
{
	char *start = strstr(text->bytes, words), *end = start == NULL ? NULL : strchr(start, '\n');
	if (end == NULL) return 0;
	while (start > text->bytes && start[-1] != '\n') start--;
	text->length -= (size_t)(end + 1 - start);
	memmove(start, end + 1, strlen(end + 1) + 1);
	return 1;
}

/* Pairs of words: `send COMMAND` waits for its answer, `event TEXT` for a message of QEMU, `ready -` for the guest. */
struct script {
	char **step;
	int is_sent;
};

/* Runs as many steps as possible without blocking. Returns whether the script is finished. */
static int follow_script(struct script *script, struct text *monitor, struct text *console)
{
	/* Errors of the disk stop the machine: a build that went on with them could give a wrong result. */
	static const char *const ERRORS[] = {"\"error\": {", "\"status\": \"failed\"", "BLOCK_IO_ERROR"};
	for (size_t i = 0; i < sizeof ERRORS / sizeof *ERRORS; i++) {
		const char *error = strstr(monitor->bytes, ERRORS[i]);
		if (error != NULL && strchr(error, '\n') != NULL) fail("QEMU: %.*s", (int)strcspn(error, "\n"), error);
	}
	for (; script->step[0] != NULL; script->step += 2, script->is_sent = 0) {
		const char *verb = script->step[0], *text = script->step[1];
		int is_command = !strcmp(verb, "send");
		if (is_command && !script->is_sent) script->is_sent = dprintf(monitor->fd, "%s\n", text) > 0;
		if (!(strcmp(verb, "ready") ? take_line(monitor, is_command ? "\"return\":" : text)
									: take_line(console, READY_LINE)))
			return 0;
	}
	return 1;
}
