/* The interface of report.c. */
#pragma once

#define STATUS_FD 3

#define check(call, ...) \
	do { \
		if ((call) < 0) fail_errno(__VA_ARGS__); \
	} while (0)

__attribute__((format(printf, 2, 3))) void tell(const char *kind, const char *format, ...);

/* Sets the function that runs between the report of a fatal error and the exit; NULL for none. */
void on_failure(void (*handler)(void));

__attribute__((noreturn, format(printf, 1, 2))) void fail(const char *format, ...);

__attribute__((noreturn, format(printf, 1, 2))) void fail_errno(const char *format, ...);

void write_file(const char *path, const char *text);
