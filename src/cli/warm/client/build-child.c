/* Runs a command as a child of this process; part of mesh-client.c. */

/* Blocks the signals that `wait_for_child` takes. */
static void block_signals(sigset_t *ours, sigset_t *before)
{
	static const int numbers[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGCONT, SIGCHLD};
	sigemptyset(ours);
	for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) {
		sigaddset(ours, numbers[i]);
		if (numbers[i] != SIGHUP) signal(numbers[i], SIG_DFL);
	}
	for (int number = SIGRTMIN; number <= SIGRTMAX; number++) sigaddset(ours, number);
	sigprocmask(SIG_BLOCK, ours, before);
	/* The C library reserves the signals from 32 to SIGRTMIN - 1, and refuses to block them. */
	uint64_t reserved = 0;
	for (int number = 32; number < SIGRTMIN; number++) reserved |= 1ull << (number - 1);
	syscall(SYS_rt_sigprocmask, SIG_BLOCK, &reserved, NULL, sizeof reserved);
}

/* Passes signals on until the child ends, and returns its wait status. `pid` is the result of fork. */
static int wait_for_child(pid_t pid, const sigset_t *ours)
{
	if (pid < 0) perror("mesh: the command cannot be started");
	int status = W_EXITCODE(126, 0), has_terminal = isatty(1) || isatty(2);
	while (pid > 0) {
		int number = sigwaitinfo(ours, NULL);
		if (number == SIGCHLD && waitpid(pid, &status, WNOHANG) != 0) break;
		got_interrupt |= number == SIGINT;
		/* A terminal signals the whole process group. */
		if (number > 0 && number != SIGCHLD && !(has_terminal && (number == SIGINT || number == SIGQUIT)))
			kill(pid, number);
	}
	return status;
}

static int exit_code_of(int status)
{
	return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

/*
 * Runs a command of `mesh with` as command-process.ts does, and returns its exit code. The fields are a FIFO, two
 * descriptors for it, the changes to the environment (`NAME=value` or `NAME`), an empty field, and the command.
 */
static int run_child(char **fields)
{
	sigset_t ours, before;
	block_signals(&ours, &before);
	pid_t pid = fork();
	if (pid == 0) {
		for (int i = 1; i <= 2 && fields[0][0] != 0; i++) dup2(open(fields[0], O_RDWR | O_CLOEXEC), atoi(fields[i]));
		environ = original;
		for (fields += 3; **fields != 0; fields++) {
			if (strchr(*fields, '=') == NULL) unsetenv(*fields);
			else putenv(*fields);
		}
		sigprocmask(SIG_SETMASK, &before, NULL);
		run_program(fields + 1, environ);
	}
	int status = wait_for_child(pid, &ours);
	sigprocmask(SIG_SETMASK, &before, NULL);
	return exit_code_of(status);
}

/* Runs a command for `waitingParent` in c-client.ts, and ends as it does, except by a signal that Node has no name for.
 */
static int run_for_node(char **words)
{
	sigset_t ours, before;
	block_signals(&ours, &before);
	pid_t pid = fork();
	if (pid == 0) {
		sigprocmask(SIG_SETMASK, &before, NULL);
		run_program(words, environ);
	}
	int status = wait_for_child(pid, &ours);
	if (WIFSIGNALED(status) && WTERMSIG(status) <= SIGSYS) {
		/* The core file is the command's. */
		prctl(PR_SET_DUMPABLE, 0);
		signal(WTERMSIG(status), SIG_DFL);
		sigfillset(&ours);
		sigdelset(&ours, WTERMSIG(status));
		sigprocmask(SIG_SETMASK, &ours, NULL);
		raise(WTERMSIG(status));
	}
	return exit_code_of(status);
}
