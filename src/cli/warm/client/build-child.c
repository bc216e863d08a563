/* Runs a command of `mesh with` as a child of this process; part of mesh-client.c. */

/*
 * Runs a child as command-process.ts does, and returns its exit status. The fields are a FIFO, two descriptors for it,
 * the changes to the environment (`NAME=value` or `NAME`), an empty field, and the command.
 */
static int run_child(char **fields)
{
	static const int numbers[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGCHLD};
	sigset_t ours, before;
	sigemptyset(&ours);
	for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) {
		sigaddset(&ours, numbers[i]);
		if (numbers[i] != SIGHUP) signal(numbers[i], SIG_DFL);
	}
	sigprocmask(SIG_BLOCK, &ours, &before);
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
	if (pid < 0) perror("mesh: the command cannot be started");
	int status = W_EXITCODE(126, 0), has_terminal = isatty(1) || isatty(2);
	while (pid > 0) {
		int number = sigwaitinfo(&ours, NULL);
		if (number == SIGCHLD && waitpid(pid, &status, WNOHANG) != 0) break;
		got_interrupt |= number == SIGINT;
		/* A terminal signals the whole process group. */
		if (number > 0 && number != SIGCHLD && !(has_terminal && (number == SIGINT || number == SIGQUIT)))
			kill(pid, number);
	}
	sigprocmask(SIG_SETMASK, &before, NULL);
	return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}
