/* Status reports on descriptor 3, and fatal error handling. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "report.h"

static void report(const char *kind, const char *format, va_list values)
{
	char text[8192];
	int used = snprintf(text, sizeof text, "%s ", kind);
	int more = vsnprintf(text + used, sizeof text - (size_t)used - 1, format, values);
	size_t length = strnlen(text, (size_t)(used + (more < 0 ? 0 : more)));
	if (length > sizeof text - 2) length = sizeof text - 2;
	for (size_t i = 0; i < length; i++) /* keep it on one line, even for odd paths */
		if ((unsigned char)text[i] < ' ') text[i] = '?';
	text[length++] = '\n';
	for (size_t sent = 0; sent < length;) {
		ssize_t count = send(STATUS_FD, text + sent, length - sent, MSG_NOSIGNAL);
		if (count < 0 && errno == ENOTSOCK) count = write(STATUS_FD, text + sent, length - sent);
		if (count < 0 && errno == EINTR) continue;
		if (count < 0) return;
		sent += (size_t)count;
	}
}

void tell(const char *kind, const char *format, ...)
{
	va_list values;
	va_start(values, format);
	report(kind, format, values);
	va_end(values);
}

static void (*before_failure)(void);

void on_failure(void (*handler)(void))
{
	before_failure = handler;
}

void fail(const char *format, ...)
{
	va_list values;
	va_start(values, format);
	report("failed", format, values);
	va_end(values);
	if (before_failure != NULL) before_failure();
	_exit(125);
}

void fail_errno(const char *format, ...)
{
	int number = errno;
	char text[6000];
	va_list values;
	va_start(values, format);
	vsnprintf(text, sizeof text, format, values);
	va_end(values);
	fail("%s: %s", text, strerror(number));
}

void write_file(const char *path, const char *text)
{
	int fd = open(path, O_WRONLY | O_CLOEXEC);
	check(fd, "open %s", path);
	check(write(fd, text, strlen(text)), "write \"%s\" to %s", text, path);
	close(fd);
}
