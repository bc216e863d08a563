/*
 * mesh-trace.c for clang-tidy, which enters the directory of each compile command and runs a driver there. All paths
 * in the log are therefore absolute, and each `chdir` begins another survey. MESH_TRACE_SOURCE has the base names of
 * the sources, each followed by a slash; if it is empty, the surveys are logged too. The log has one further line:
 *
 *   p OUT ERR  the program changed to its other stream, after this many bytes of stdout and of stderr
 */
#define FOR_TIDY
static const char *base_of(char kind, const char *text);
static int is_source(const char *path);
static void enter_directory(void);
#include "mesh-trace.c"

/* The working directory, with a slash at its end. */
static char working_directory[PATH_MAX + 1];

static const char *base_of(char kind, const char *text)
{
	return *text != '/' && strchr("r+-dowx", kind) != NULL ? working_directory : "";
}

static int is_source(const char *path)
{
	const char *slash = strrchr(path, '/'), *name = slash == NULL ? path : slash + 1;
	size_t size = strlen(name);
	for (const char *at = source, *end; (end = strchr(at, '/')) != NULL; at = end + 1)
		if ((size_t)(end - at) == size && !strncmp(at, name, size)) return 1;
	return 0;
}

static void enter_directory(void)
{
	if (log_fd < 0) return;
	long size = syscall(SYS_getcwd, working_directory, PATH_MAX);
	if (size > 0 && *working_directory == '/' && strchr(working_directory, '\n') == NULL)
		memcpy(working_directory + size - 1, "/", 2);
	else discard_log();
	is_surveying = *source != 0;
}

__attribute__((constructor(102))) static void start_tidy(void)
{
	enter_directory();
}

static void log_printed(int fd, ssize_t size)
{
	static long counts[2];
	static int last_fd;
	if ((fd != STDOUT_FILENO && fd != STDERR_FILENO) || size <= 0) return;
	if (last_fd != 0 && last_fd != fd) {
		char text[48];
		snprintf(text, sizeof text, "%ld %ld", counts[0], counts[1]);
		log_line('p', text);
	}
	last_fd = fd;
	counts[fd - STDOUT_FILENO] += size;
}

WRAP(ssize_t, write, (int fd, const void *bytes, size_t size), (fd, bytes, size), log_printed(fd, result))
