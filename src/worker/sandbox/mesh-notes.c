/*
 * A library that a runner preloads into the programs of a recorded compile (ADR 77). It tells the runner what no system
 * call shows: the variables that they read, and their use of the date. runner-notes.c lists the notes. It also spares
 * them most of the system calls that wait for the runner.
 *
 * It is linked without a C library, and so loads with any version of it.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "notes.h"

/* <stdlib.h> is left out, since it has a fortified `realpath` of its own. */
char *getenv(const char *name);
char *secure_getenv(const char *name);
char *realpath(const char *path, char *result);
char *__realpath_chk(const char *path, char *result, size_t size);

/* Before glibc 2.34, only a program that uses libdl has it, as compilers do. Any other fails if it needs a date. */
#pragma weak dlsym

static void note(char kind, const char *text)
{
	const int before = errno;
	syscall(SYS_pwrite64, NOTE_DESCRIPTOR, text, strlen(text), (long)kind);
	errno = before;
}

__attribute__((constructor)) static void begin(void)
{
	note(NOTE_ACTIVE, "");
}

static char *variable(const char *name)
{
	const size_t length = strlen(name);
	note(NOTE_VARIABLE, name);
	for (char **entry = environ; entry != NULL && *entry != NULL; entry++)
		if (strncmp(*entry, name, length) == 0 && (*entry)[length] == '=') return *entry + length + 1;
	return NULL;
}

char *getenv(const char *name)
{
	return variable(name);
}

char *secure_getenv(const char *name)
{
	return variable(name);
}

/* Compilers give SOURCE_DATE_EPOCH to `gmtime`, and the clock or the time of a file to `localtime`. */
static void note_date(const time_t *time, int is_local)
{
	const char *epoch = is_local ? NULL : variable("SOURCE_DATE_EPOCH");
	time_t seconds = 0;
	for (const char *digit = epoch; digit != NULL && *digit >= '0' && *digit <= '9'; digit++)
		seconds = (time_t)(10 * (unsigned long long)seconds + (unsigned)(*digit - '0'));
	if (epoch == NULL || seconds != *time) note(NOTE_DATE, "");
}

#define WRAP(name, is_local, parameters, arguments) \
	struct tm *name parameters \
	{ \
		note_date(time, is_local); \
		return ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))arguments; \
	}

WRAP(localtime, 1, (const time_t *time), (time))
WRAP(gmtime, 0, (const time_t *time), (time))
WRAP(localtime_r, 1, (const time_t *time, struct tm *date), (time, date))
WRAP(gmtime_r, 0, (const time_t *time, struct tm *date), (time, date))

/*
 * gcc resolves each place at which it looks for a system header, and glibc makes a call for each name in a path. Here
 * the kernel follows the whole path.
 */
char *realpath(const char *path, char *result)
{
	const long fd = syscall(SYS_openat, AT_FDCWD, path, O_PATH | O_CLOEXEC);
	if (fd < 0) return NULL;
	char link[32] = "/proc/self/fd/", found[PATH_MAX], *digit = link + strlen(link);
	for (long rest = fd / 10; rest > 0; rest /= 10) digit++;
	for (long rest = fd; *digit != '/'; rest /= 10) *digit-- = (char)('0' + rest % 10);
	const long length = syscall(SYS_readlinkat, AT_FDCWD, link, found, sizeof found - 1);
	syscall(SYS_close, fd);
	if (length < 0) return NULL;
	found[length] = 0;
	/* A pipe has no path. */
	if (*found != '/') return errno = ENOENT, NULL;
	return result == NULL ? strdup(found) : memcpy(result, found, (size_t)length + 1);
}

/* Fortified programs call this instead. */
char *__realpath_chk(const char *path, char *result, size_t size)
{
	if (size < PATH_MAX) __builtin_trap();
	return realpath(path, result);
}
