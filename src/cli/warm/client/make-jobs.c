/*
 * Gives mesh's job count to a sub-make whose `-j` has no number; part of mesh-client.c. compile/tools/bare-jobs.ts does
 * the same for other makes.
 */

struct make_arguments {
	int bare_at; /* the position of the last -j if it has no number, or 0 */
	int has_jobserver;
	int directory;
};

static struct make_arguments parse_make(char **argv)
{
	/* The options that take a value, as in make-command.ts. The leading dash keeps getopt from reordering `argv`. */
	static const struct option names[] = {{"directory", 1, NULL, 'C'}, {"eval", 1, NULL, 'E'}, {"file", 1, NULL, 'f'},
		{"makefile", 1, NULL, 'f'}, {"include-dir", 1, NULL, 'I'}, {"old-file", 1, NULL, 'o'},
		{"assume-old", 1, NULL, 'o'}, {"what-if", 1, NULL, 'W'}, {"new-file", 1, NULL, 'W'},
		{"assume-new", 1, NULL, 'W'}, {"jobs", 2, NULL, 'j'}, {"load-average", 2, NULL, 'l'},
		{"max-load", 2, NULL, 'l'}, {"output-sync", 2, NULL, 'O'}, {"jobserver-auth", 1, NULL, 'A'},
		{"jobserver-fds", 1, NULL, 'A'}, {"jobserver-style", 1, NULL, 'Y'}, {0}};
	int count = (int)count_of(argv);
	struct make_arguments make = {.directory = AT_FDCWD};
	optind = 0;
	for (int option; (option = getopt_long(count, argv, "-:C:E:f:I:o:W:j::l::O::", names, NULL)) != -1;) {
		const char *next = optind < count && *argv[optind] != 0 ? argv[optind] : "-";
		if (option == 'C') make.directory = openat(make.directory, optarg, O_PATH | O_CLOEXEC);
		if (option == 'j') make.bare_at = optarg == NULL && next[strspn(next, "0123456789")] != 0 ? optind - 1 : 0;
		make.has_jobserver |= option == 'A';
	}
	return make;
}

/* Splits a variable such as MAKEFLAGS into an `argv`. A backslash protects a blank, and the first dash is optional. */
static char **flag_words_of(const char *name)
{
	const char *value = getenv(name) == NULL ? "" : getenv(name);
	char *text, **words = calloc(strlen(value) + 2, sizeof *words);
	value += strspn(value, " \t");
	int has_dash = *value == 0 || *value == '-' || strcspn(value, "=") < strcspn(value, " \t");
	if (words == NULL || asprintf(&text, "%s%s", has_dash ? "" : "-", value) < 0) abort();
	words[0] = (char *)"make";
	for (size_t count = 1; *(text += strspn(text, " \t")) != 0; count++) {
		for (words[count] = text; *text != 0 && *text != ' ' && *text != '\t'; text++)
			if (*text == '\\' && text[1] != 0) text++;
		if (*text != 0) *text++ = 0;
	}
	return words;
}

/* Returns whether `words` had a bare -j. Beside a jobserver, that has a limit already. */
static int fill_jobs(const struct make_arguments *make, char **words, const char *jobs)
{
	if (make->bare_at == 0 || make->has_jobserver) return 0;
	const char *word = words[make->bare_at];
	if (asprintf(words + make->bare_at, "%s%s%s", word, word[1] == '-' ? "=" : "", jobs) < 0) abort();
	return 1;
}

static void fill_variable(const char *name, const char *jobs)
{
	char **words = flag_words_of(name);
	struct make_arguments make = parse_make(words);
	if (!fill_jobs(&make, words, jobs)) return;
	char *text = words[1];
	for (char **word = words + 2; *word != NULL; word++)
		if (asprintf(&text, "%s %s", text, *word) < 0) abort();
	setenv(name, text, 1);
}

/* `make` describes `argv`. */
static void set_make_jobs(const struct make_arguments *make, char **argv)
{
	const char *jobs = getenv("MESH_MAKE_JOBS");
	if (jobs == NULL) return;
	fill_jobs(make, argv, jobs);
	fill_variable("MAKEFLAGS", jobs);
	fill_variable("GNUMAKEFLAGS", jobs);
}
