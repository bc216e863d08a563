/*
 * The sweeper: a child of the spawner that removes the mounts of builds which have ended; part of mesh-sandbox.c.
 *
 * The last process that lets go of a mount namespace waits until each processor has confirmed that it uses none of the
 * mounts. That is a tenth of the time of a small build. So an init sends its namespace here before it ends.
 */

/* The sweeper leaves a namespace in its socket for so long, in which time the init ends. */
#define SWEEP_MS 20

/* The end of the socket to which inits send; -1 where the spawner has no sweeper. */
static int sweeper = -1;

/* Of an init whose build has ended. Secrets and the memory in /dev/shm are gone when the daemon hears of the end. */
static void leave_mounts(const struct spec *spec)
{
	struct statfs memory;
	if (spec->credential_count > 0 || statfs("/dev/shm", &memory) < 0 || memory.f_ffree + 1 != memory.f_files) return;
	int namespace = open("/proc/self/ns/mnt", O_RDONLY | O_CLOEXEC);
	if (namespace >= 0) offer(SWEEPER_FD, namespace, ".");
}

/* Each byte has a namespace, which the kernel drops when the byte is read. */
__attribute__((noreturn)) static void sweep(void)
{
	struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
	for (int count; poll(&input, 1, -1) == 1 && ioctl(input.fd, FIONREAD, &count) == 0 && count > 0;) {
		poll(NULL, 0, SWEEP_MS);
		for (char byte; count > 0 && read(input.fd, &byte, 1) == 1;) count--;
	}
	_exit(0);
}

/* The sweeper ends when nobody can send to it. Without it, and while its socket is full, inits remove their mounts. */
static void start_sweeper(void)
{
	int ends[2];
	if (geteuid() != 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0) return;
	if (fork() == 0) {
		prctl(PR_SET_NAME, "mesh-sweeper", 0, 0, 0);
		if (chdir("/") < 0 || dup2(ends[0], STDIN_FILENO) < 0) _exit(1); /* the spawner is known by its directory */
		syscall(NR_CLOSE_RANGE, 1u, ~0u, 0u);
		sweep();
	}
	close(ends[0]);
	sweeper = ends[1];
}
