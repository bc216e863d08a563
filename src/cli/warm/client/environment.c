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
	static const char *const own[] = {
		"MESH_ENVIRON=", "MESH_DESCRIPTORS=", "MESH_NOHUP=", "MESH_OPEN_FILES=", "MESH_OWN_CACHE="};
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

/* Takes the variables that select the server from the enclosing `mesh with`, since a build may change them. */
static void use_places_of_build(void)
{
	static const char *const names[] = {"HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"};
	const char *build = getenv("MESH_BUILD");
	char path[64], *word = NULL;
	size_t room = 0;
	struct stat own, other;
	snprintf(path, sizeof path, "/proc/%d/environ", build == NULL ? 0 : atoi(build));
	if (stat(path, &other) < 0 || stat("/proc/self/environ", &own) < 0 || own.st_uid != other.st_uid) return;
	FILE *variables = fopen(path, "re");
	if (variables == NULL) return;
	for (size_t i = 0; i < sizeof names / sizeof *names; i++) unsetenv(names[i]);
	while (getdelim(&word, &room, 0, variables) > 0)
		for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
			size_t length = strlen(names[i]);
			if (!strncmp(word, names[i], length) && word[length] == '=') setenv(names[i], word + length + 1, 1);
		}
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
