/* Replaces this process by Node, the compiler or another program; part of mesh-client.c. */

#define EXIT_UNAVAILABLE 69
/* Smaller sources are assumed to be configure probes, some of which treat any output as a failure. */
#define TRIAL_BYTES_MAX 1024

/* Lists the inherited descriptors in MESH_DESCRIPTORS, for inherited-descriptors.ts. */
static void list_descriptors(void)
{
	char list[4096];
	int size = snprintf(list, sizeof list, "%d", (int)getpid());
	DIR *names = opendir("/proc/self/fd");
	if (names == NULL) return;
	for (struct dirent *entry; size < (int)sizeof list - 16 && (entry = readdir(names)) != NULL;) {
		int fd = atoi(entry->d_name);
		if (fd > 2 && fcntl(fd, F_GETFD) == 0) size += snprintf(list + size, sizeof list - (size_t)size, " %d", fd);
	}
	closedir(names);
	setenv("MESH_DESCRIPTORS", list, 1);
}

static int is_in_path(const char *name)
{
	const char *path = getenv("PATH");
	char *rest = strdup(path == NULL ? "/usr/bin:/bin" : path), file[4096];
	for (char *one; (one = strsep(&rest, ":")) != NULL;) {
		snprintf(file, sizeof file, "%s/%s", *one == 0 ? "." : one, name);
		if (access(file, F_OK) == 0) return 1;
	}
	return 0;
}

__attribute__((noreturn)) static void run_program(char **words, char **variables)
{
	if (has_announced) filter_notice();
	execvpe(words[0], words, variables);
	int error = errno;
	/* execvpe also gives this error for a missing program, if PATH has a directory that the user cannot search. */
	if (error == EACCES && strchr(words[0], '/') == NULL && !is_in_path(words[0])) error = ENOENT;
	fprintf(stderr, "mesh: %s: %s\n", words[0], strerror(error));
	_exit(error == ENOENT ? 127 : 126);
}

/* Returns whether a variable has one of four words, in any case, and apart from white space around it. */
static int is_switched(const char *name, const char *const words[static 4])
{
	static const char spaces[] = " \t\n\v\f\r";
	const char *text = getenv(name);
	if (text == NULL) return 0;
	text += strspn(text, spaces);
	for (int i = 0; i < 4; i++) {
		size_t length = strlen(words[i]);
		if (!strncasecmp(text, words[i], length) && text[length + strspn(text + length, spaces)] == 0) return 1;
	}
	return 0;
}

/* The rule of `hasFallback` in settings.ts. */
static int has_fallback(void)
{
	static const char *const on[] = {"1", "true", "yes", "on"}, *const off[] = {"0", "false", "no", "off"};
	return !is_switched("MESH_CC_FALLBACK", off) || is_switched("MESH_CC_LOCAL", on);
}

/* The rule of `mayWarn` and `sourceAmong` in fallback.ts. */
static int may_warn(void)
{
	static const char *const endings[] = {".c", ".cc", ".cpp", ".cxx", ".rs"};
	const char *source = NULL;
	for (char **word = compiler; *word != NULL; word++) {
		const char *ending = strrchr(*word, '.');
		for (size_t i = 0; ending != NULL && i < sizeof endings / sizeof *endings; i++)
			if (!strcmp(ending, endings[i])) source = *word;
	}
	struct stat file;
	if (isatty(2)) return 1;
	if (source == NULL) return 0;
	return !strcmp(strrchr(source, '.'), ".rs") || (stat(source, &file) == 0 && file.st_size >= TRIAL_BYTES_MAX);
}

/* The rule of fallback.ts, for when no Node is left to apply it. */
__attribute__((noreturn)) static void run_compiler(const char *reason, int is_quiet)
{
	if (!has_fallback()) {
		fprintf(stderr, "mesh cc: %s (MESH0101)\n", reason);
		_exit(EXIT_UNAVAILABLE);
	}
	if (!is_quiet) fprintf(stderr, "mesh cc: compiled here: %s\n", reason);
	environ = original;
	if (!is_test && getenv("MESH_ADJUSTED") == NULL) take_cpu_of_build();
	run_program(compiler, environ);
}

/* Chooses the socket on which `mesh with` serves its compiles. Node creates its directory. */
static void choose_build_socket(void)
{
	const char *const places[] = {getenv("TMPDIR"), "/tmp", "/dev/shm"};
	uint64_t random;
	char path[sizeof(struct sockaddr_un){0}.sun_path];
	if (syscall(SYS_getrandom, &random, sizeof random, 0) != sizeof random) return;
	for (size_t i = 0; i < sizeof places / sizeof *places; i++) {
		if (places[i] == NULL || *places[i] != '/' || access(places[i], W_OK | X_OK) < 0) continue;
		int size =
			snprintf(path, sizeof path, "%s/mesh-%016llx/%s", places[i], (unsigned long long)random, server_name);
		if (size < (int)sizeof path && setenv("MESH_BUILD_SOCKET", path, 1) == 0) return;
	}
}

/* Runs the command without a server. The variables tell command-process.ts what Node is about to change. */
__attribute__((noreturn)) static void run_here(void)
{
	/* A Node for each test would take far longer than most tests. */
	if (is_test) run_program(compiler, original);
	if (compiler != NULL && lost != NULL) run_compiler(lost, !may_warn());
	if (is_compile) {
		environ = words_of(NULL, 0, original);
		set_code_cache();
	}
	if (missing != NULL && (is_compile || is_build)) setenv("MESH_NO_RESIDENT", missing, 1);
	if (missing != NULL && is_build) choose_build_socket();
	list_descriptors();
	struct sigaction hangup;
	if (sigaction(SIGHUP, NULL, &hangup) == 0 && hangup.sa_handler == SIG_IGN) setenv("MESH_NOHUP", "1", 1);
	struct rlimit files = {0};
	char number[32];
	getrlimit(RLIMIT_NOFILE, &files);
	snprintf(number, sizeof number, "%llu", (unsigned long long)files.rlim_cur);
	setenv("MESH_OPEN_FILES", number, 1);
	run_program(node, environ);
}

__attribute__((noreturn)) static void run_without(const char *reason)
{
	missing = reason;
	run_here();
}
