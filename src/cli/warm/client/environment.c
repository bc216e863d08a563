/* The caller's environment and that of Node; part of mesh-client.c. */

static size_t count_of(char *const *words)
{
	size_t count = 0;
	while (words[count] != NULL) count++;
	return count;
}

/* Returns the NUL-terminated words in `bytes`, followed by `more`. */
static char **words_of(char *bytes, size_t size, char *const *more)
{
	size_t count = 0, extra = more == NULL ? 0 : count_of(more);
	for (size_t at = 0; at < size; at++) count += bytes[at] == 0;
	char **words = calloc(count + extra + 1, sizeof *words);
	if (words == NULL) abort();
	for (size_t i = 0; i < count; i++, bytes += strlen(bytes) + 1) words[i] = bytes;
	for (size_t i = 0; i < extra; i++) words[count + i] = more[i];
	return words;
}

/* Replaces the environment by the copy that bin/mesh has saved, or returns 0: see caller-environment.ts. */
static int restore_environment(void)
{
	static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
	static char bytes[1 << 20];
	const char *head = getenv("MESH_ENVIRON");
	int pid, count, held = 0;
	if (head == NULL || sscanf(head, "%d %d", &pid, &count) != 2 || pid != getpid() || count <= 0) return 0;
	size_t size = 0;
	uint32_t bits = 0;
	for (int i = 0; i < count; i++) {
		char name[32];
		snprintf(name, sizeof name, "MESH_ENVIRON_%d", i);
		const char *at = getenv(name), *digit;
		if (at == NULL || size + strlen(at) > sizeof bytes) return 0;
		for (; *at != 0 && (digit = strchr(digits, *at)) != NULL; at++) {
			bits = bits << 6 | (uint32_t)(digit - digits);
			if ((held += 6) >= 8) bytes[size++] = (char)(bits >> (held -= 8));
		}
	}
	environ = words_of(bytes, size, NULL);
	return 1;
}

/* Returns a copy of the environment without the variables that bin/mesh and this program add for Node. */
static char **variables_of_caller(void)
{
	static const char *const own[] = {"MESH_ENVIRON=", "MESH_DESCRIPTORS=", "MESH_NOHUP=", "MESH_OPEN_FILES=",
		"MESH_OWN_CACHE=", "MESH_NO_RESIDENT=", "MESH_BUILD_SOCKET="};
	char **variables = calloc(count_of(environ) + 1, sizeof *variables), **kept = variables;
	if (variables == NULL) abort();
	for (char **variable = environ; *variable != NULL; variable++) {
		int is_own = 0;
		/* The first letter saves most comparisons. */
		if (**variable == 'M' && !strncmp(*variable, "MESH_", 5)) {
			sscanf(*variable, "MESH_ENVIRON_%*[0-9]=%n", &is_own);
			for (size_t i = 0; i < sizeof own / sizeof *own; i++) is_own |= !strncmp(*variable, own[i], strlen(own[i]));
		} else if (**variable == 'N' && !strncmp(*variable, "NODE_COMPILE_CACHE=", 19))
			is_own = getenv("MESH_OWN_CACHE") != NULL;
		if (!is_own) *kept++ = *variable;
	}
	return variables;
}

static int begins_with_any(const char *variable, const char *const *beginnings)
{
	for (; *beginnings != NULL; beginnings++)
		if (!strncmp(variable, *beginnings, strlen(*beginnings))) return 1;
	return 0;
}

/*
 * Returns whether a variable affects the whole process and so selects the server. Others are passed per command,
 * including PATH and the locale, which builds often change. FAKE and PSEUDO_ configure preloaded libraries such as
 * fakeroot. Other tools keep tokens in variables that begin with NODE_ and UV_, so those of Node are named.
 */
static int is_of_process(const char *variable)
{
	static const char *const beginnings[] = {"CI=", "FAKE", "HOME=", "LD_", "NIX_LD", "NODE_COMPILE_CACHE",
		"NODE_DEBUG", "NODE_DISABLE_",
		"NODE_EXTRA_CA_CERTS=", "NODE_ICU_DATA=", "NODE_NO_WARNINGS=", "NODE_OPTIONS=", "NODE_PATH=", "NODE_TLS_",
		"NODE_USE_", "NODE_V8_COVERAGE=", "OPENSSL_CONF", "OPENSSL_MODULES=", "PSEUDO_", "SSL_CERT_",
		"TMPDIR=", "TZ=", "TZDIR=", "UV_THREADPOOL_SIZE=", "UV_USE_IO_URING=", NULL};
	/* cargo sets this for each target directory and build script. Compilers get the value of their own command. */
	if ((compiler != NULL || is_build) && !strncmp(variable, "LD_LIBRARY_PATH=", strlen("LD_LIBRARY_PATH="))) return 0;
	if (begins_with_any(variable, beginnings)) return 1;
	const char *end = strchr(variable, '=');
	return end != NULL && end - variable > 6 && !strncasecmp(end - 6, "_proxy", 6);
}

/* Returns a copy of the environment with the variables for which `is_chosen` returns `answer`. */
static char **variables_where(int (*is_chosen)(const char *), int answer)
{
	char **variables = calloc(count_of(environ) + 1, sizeof *variables), **kept = variables;
	if (variables == NULL) abort();
	for (char **variable = environ; *variable != NULL; variable++)
		if (is_chosen(*variable) == answer) *kept++ = *variable;
	return variables;
}

/* The server outlives its first caller, whose secrets must not stay in it. The paths lead to libraries and to xz. */
static int is_for_server(const char *variable)
{
	return is_of_process(variable) ||
		begins_with_any(variable, (const char *const[]){"PATH=", "LD_LIBRARY_PATH=", NULL});
}

/* Returns the pid of the enclosing `mesh with`, or 0. */
static pid_t pid_of_build(void)
{
	const char *build = getenv("MESH_BUILD");
	return build == NULL ? 0 : atoi(build);
}

/* A build may change these, and a project may give any variable to a test. */
static int is_of_build(const char *variable)
{
	static const char *const names[] = {"CI=", "HOME=", "XDG_CACHE_HOME=", "XDG_RUNTIME_DIR=", NULL};
	return begins_with_any(variable, names) || (is_test && is_of_process(variable));
}

/* Takes the variables that select the server from the enclosing `mesh with`. */
static void use_places_of_build(void)
{
	char path[64], *word = NULL;
	size_t room = 0;
	struct stat own, other;
	snprintf(path, sizeof path, "/proc/%d/environ", (int)pid_of_build());
	if (stat(path, &other) < 0 || stat("/proc/self/environ", &own) < 0 || own.st_uid != other.st_uid) return;
	FILE *variables = fopen(path, "re");
	if (variables == NULL) return;
	environ = variables_where(is_of_build, 0);
	while (getdelim(&word, &room, 0, variables) > 0)
		if (is_of_build(word)) putenv(strdup(word));
		else if (!strncmp(word, "MESH_BUILD_SOCKET=", 18)) build_socket = strdup(word + 18);
	free(word);
	fclose(variables);
}

/* Sets Node's code cache as bin/mesh does. */
static void set_code_cache(void)
{
	char path[4096];
	const char *cache = getenv("XDG_CACHE_HOME"), *home = getenv("HOME");
	int has_cache = cache != NULL && *cache != 0;
	if (getenv("NODE_COMPILE_CACHE") != NULL || (!has_cache && (home == NULL || *home == 0))) return;
	snprintf(path, sizeof path, "%s%s/mesh/compiled", has_cache ? cache : home, has_cache ? "" : "/.cache");
	setenv("NODE_COMPILE_CACHE", path, 1);
	setenv("MESH_OWN_CACHE", "1", 1);
}
