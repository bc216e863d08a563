/*
 * The pseudo-terminal that is the standard output and error of a Nix builder, as under Nix. The init copies from it to
 * its own standard output.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

#include "log-terminal.h"
#include "report.h"
#include "spec.h"

struct log_terminal open_log_terminal(const struct spec *spec)
{
	struct log_terminal terminal = {-1, -1};
	if (spec->daemon != NIX || spec->terminal) return terminal;
	terminal.reader = open("/dev/pts/ptmx", O_RDWR | O_NOCTTY | O_NONBLOCK | O_CLOEXEC);
	if (terminal.reader < 0 && errno == ENOENT) return terminal; /* a kernel without devpts */
	check(terminal.reader, "open a terminal for the log");
	check(unlockpt(terminal.reader), "unlock the terminal of the log");
	terminal.builder = ioctl(terminal.reader, TIOCGPTPEER, O_RDWR | O_NOCTTY | O_CLOEXEC);
	check(terminal.builder, "open the builder's end of its terminal");
	struct termios settings;
	check(tcgetattr(terminal.builder, &settings), "read the settings of the terminal");
	cfmakeraw(&settings);
	check(tcsetattr(terminal.builder, TCSANOW, &settings), "make the terminal raw");
	return terminal;
}

void write_to_terminal(struct log_terminal terminal)
{
	if (terminal.builder < 0) return;
	check(dup2(terminal.builder, STDOUT_FILENO), "place the terminal");
	check(dup2(terminal.builder, STDERR_FILENO), "place the terminal");
}

int copy_from_terminal(struct log_terminal terminal)
{
	char bytes[16 * 1024];
	ssize_t count = read(terminal.reader, bytes, sizeof bytes);
	for (ssize_t at = 0, written; at < count; at += written)
		if ((written = write(STDOUT_FILENO, bytes + at, (size_t)(count - at))) < 0) return 0;
	return count > 0;
}
