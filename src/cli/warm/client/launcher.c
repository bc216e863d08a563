/*
 * The launchers of `mesh with`; part of mesh-client.c. A copy of the client is a launcher if it has a file
 * `.NAME.command` beside it: see launcher-writer.ts.
 */

/* Removes the launchers from PATH. With `compilers`, those of build tools stay, after these directories. */
static void set_launchers_in_path(const char *compilers)
{
	const char *path = getenv("PATH");
	char *rest = path == NULL ? NULL : strdup(path);
	char *kept = rest == NULL ? NULL : calloc(strlen(rest) + (compilers == NULL ? 0 : strlen(compilers)) + 3, 1);
	if (kept == NULL) return;
	for (char *one; (one = strsep(&rest, ":")) != NULL;) {
		if (compilers != NULL && strstr(one, "/launchers/path-tools-") != NULL) {
			if (*compilers != 0) strcat(strcat(kept, ":"), compilers);
			compilers = "";
		} else if (strstr(one, "/launchers/path-") != NULL) continue;
		strcat(strcat(kept, ":"), one);
	}
	setenv("PATH", kept + 1, 1);
}

/* Returns the directory in which ninja or cargo will work. */
static int directory_of(char **argv)
{
	int directory = AT_FDCWD;
	/* The leading dash keeps getopt from reordering `argv`. */
	for (int option;
		 (option = getopt_long((int)count_of(argv), argv, "-:C:d:f:j:k:l:t:w:", (struct option[]){{0}}, NULL)) != -1;)
		if (option == 'C') directory = open(optarg, O_PATH | O_CLOEXEC);
	return directory;
}

static int is_script(const char *path)
{
	char start[2];
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	return read(fd, start, 2) == 2 && !memcmp(start, "#!", 2);
}

/* Returns the directory in which make will work. */
static int prepare_make(const char *program, char **argv)
{
	struct make_arguments make = parse_make(argv);
	set_make_jobs(&make, argv);
	/* $(MAKE) must lead to the launcher, but a script does not get its own name to pass on. */
	if (getenv("MESH_MAKE_JOBS") != NULL && is_script(program)) setenv("MAKE", argv[0], 0);
	return make.directory;
}

/*
 * Runs a build tool for `words`, which are CLIENT NODE MAIN tool PROGRAM. cmake must not find the launchers of
 * compilers, also when a build regenerates its files, whereas any other build needs them.
 */
__attribute__((noreturn)) static void run_tool(char **words, char **argv)
{
	const char *name = strrchr(words[4], '/') + 1, *mode = argv[1] == NULL ? "" : argv[1];
	const char *compilers = getenv("MESH_LAUNCHERS"), *path = getenv("PATH");
	int is_cmake = strstr(name, "cmake") != NULL, is_make = !is_cmake && strstr(name, "make") != NULL;
	int is_sub_make = is_make && getenv("MAKELEVEL") != NULL;
	int is_query = !strcmp(mode, "--version") || (is_cmake && !strcmp(mode, "-E"));
	if (getenv("MESH_JOBS") != NULL && getenv("MESH_ADJUSTED") == NULL && !is_sub_make && !is_query &&
		access(words[1], X_OK) == 0) {
		/* nested-tools.ts adjusts the command, and runs this launcher again. So does the fallback of a compile. */
		char **asked = words_of(NULL, 0, words);
		asked[3] = "cc";
		asked[4] = "--";
		if ((asked = realloc(asked, (6 + count_of(argv)) * sizeof *asked)) == NULL) abort();
		memcpy(asked + 5, argv, (count_of(argv) + 1) * sizeof *argv);
		setenv("MESH_ADJUSTED", "1", 1);
		execv(asked[0], asked);
	}
	unsetenv("MESH_ADJUSTED");
	int directory = is_make ? prepare_make(words[4], argv) : directory_of(argv);
	if (is_cmake) set_launchers_in_path(strcmp(mode, "--build") ? NULL : "");
	else if (faccessat(directory, "CMakeCache.txt", F_OK, 0) == 0) set_launchers_in_path("");
	else if (compilers != NULL && path != NULL && strstr(path, compilers) == NULL) set_launchers_in_path(compilers);
	/* make has its own name in $(MAKE), and cmake finds its modules by it. */
	if (strchr(argv[0], '/') == NULL || (is_make && getenv("MESH_MAKE_JOBS") != NULL)) execv(words[4], argv);
	argv[0] = words[4];
	run_program(argv, environ);
}

/*
 * Runs the command beside this program: `CLIENT NODE MAIN cc [COMPILER]`, or that of `run_tool`. Returns if there is
 * none.
 */
static void launch(char **argv)
{
	char **arguments = argv + 1;
	static char bytes[5 * 4096];
	char self[4096], path[4096 + 16];
	ssize_t size = readlink("/proc/self/exe", self, sizeof self - 1);
	if (size > 0) self[size] = 0;
	/* /proc may be missing, or another `mesh with` may just have replaced the launcher. */
	if ((size <= 0 || access(self, F_OK) < 0) && realpath((const char *)getauxval(AT_EXECFN), self) == NULL) return;
	const char *name = strrchr(self, '/') + 1;
	if (snprintf(path, sizeof path, "%.*s.%s.command", (int)(name - self), self, name) >= (int)sizeof path) return;
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0 || (size = read(fd, bytes, sizeof bytes)) <= 0) return;
	char **words = words_of(bytes, (size_t)size, arguments);
	if (!strcmp(words[3], "tool")) run_tool(words, argv);
	/* A target of cmake that has assembly names the launcher twice. */
	if (words[4] != NULL && (is_probe(words + 4) || !strcmp(words[4], self))) run_program(words + 4, environ);
	if (access(words[1], X_OK) == 0 && access(words[2], R_OK) == 0) execv(words[0], words);
	/* mesh has been removed. */
	if (words[4] == NULL) _exit(2);
	run_program(words + 4, environ);
}
