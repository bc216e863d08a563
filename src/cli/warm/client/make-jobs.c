/*
 * Gives mesh's job count to each make that a launcher starts, unless its goals must stay in order, as in `make clean
 * all`; part of mesh-client.c. compile/tools/make-offer.ts describes the variables.
 */

/* Keeps MESH_ORDERED_GOALS far below the 128 KiB with which no program would start. */
#define ORDERED_GOALS_MAX 100
/*
 * This limit on the load stays in MAKEFLAGS, and so tells a sub-make whether a recipe has replaced them. It has none of
 * the letters for which makefiles search there, such as the `n` of a dry run.
 */
#define WITHHELD_MARK "-l99999"

struct make_arguments {
	char **goals; /* each once */
	int goal_count;
	const char *jobs; /* the value of the last -j, or NULL */
	int has_jobserver, has_load_limit;
	int directory;
};

/* A name has no blank, colon or `#`, except within a reference to a variable. */
static int is_assignment(const char *word)
{
	for (const char *at = word + strspn(word, " \t"); *at != 0; at++) {
		const char *next = at + strspn(at, " \t");
		if (next[strspn(next, ":")] == '=' || (*next != 0 && strchr("+?!", *next) != NULL && next[1] == '=')) return 1;
		if (next != at || *at == ':' || *at == '#') return 0;
		if (*at == '$' && at[1] != 0 && (*++at == '(' || *at == '{') && !(at = strchr(at, *at == '(' ? ')' : '}')))
			return 0;
	}
	return 0;
}

static void add_operand(struct make_arguments *make, char *word)
{
	for (int at = 0; at < make->goal_count; at++)
		if (!strcmp(make->goals[at], word)) return;
	if (strcmp(word, "-") && !is_assignment(word)) make->goals[make->goal_count++] = word;
}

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
	struct make_arguments make = {.goals = calloc((size_t)count + 1, sizeof(char *)), .directory = AT_FDCWD};
	if (make.goals == NULL) abort();
	optind = 0;
	for (int option; (option = getopt_long(count, argv, "-:C:E:f:I:o:W:j::l::O::", names, NULL)) != -1;) {
		const char *next = optarg == NULL && optind < count && *argv[optind] != 0 ? argv[optind] : "-";
		if (option == 1) add_operand(&make, optarg);
		if (option == 'C') make.directory = openat(make.directory, optarg, O_PATH | O_CLOEXEC);
		if (option == 'j') make.jobs = optarg != NULL ? optarg : next[strspn(next, "0123456789")] ? "" : argv[optind++];
		if (option == 'l' && strchr("0123456789.", *next) != NULL) optind++;
		make.has_jobserver |= option == 'A';
		make.has_load_limit |= option == 'l';
	}
	while (optind < count) add_operand(&make, argv[optind++]);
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

static void append_word(char **text, const char *word)
{
	char *both;
	if (asprintf(&both, "%s%s%s", *text == NULL ? "" : *text, *text == NULL ? "" : " ", word) < 0) abort();
	free(*text);
	*text = both;
}

static int is_job_option(const char *word)
{
	return !strncmp(word, "-j", 2) || !strncmp(word, "--jobserver-", 12);
}

/* Puts `options` into MAKEFLAGS. Returns what they replace: the job count with its jobserver, or NULL. */
static char *replace_jobs(char **flags, const char *options)
{
	char *kept = NULL, *replaced = NULL, **word = flags + 1;
	append_word(&kept, options);
	for (; *word != NULL && strcmp(*word, "--"); word++)
		if (is_job_option(*word)) append_word(&replaced, *word);
		else if (strcmp(*word, WITHHELD_MARK)) append_word(&kept, *word);
	for (; *word != NULL; word++) append_word(&kept, *word);
	setenv("MAKEFLAGS", kept, 1);
	return replaced;
}

static int has_word(const char *list, const char *word)
{
	size_t size = strlen(word);
	for (const char *at = list; size > 0 && at != NULL && (at = strstr(at, word)) != NULL; at++)
		if ((at == list || at[-1] == ' ') && (at[size] == ' ' || at[size] == 0)) return 1;
	return 0;
}

/* Makefiles that name several goals for a sub-make expect `-j`, unless one deletes files or the user has named them. */
static int may_need_order(const struct make_arguments *make)
{
	/* As in make-offer.ts. */
	static const char *const cleaning[] = {
		"clean", "Clean", "CLEAN", "clear", "clobber", "mrproper", "purge", "spotless"};
	int forwarded = 0;
	for (char **goal = make->goals; *goal != NULL; goal++) {
		forwarded += has_word(getenv("MESH_ORDERED_GOALS"), *goal);
		for (size_t at = 0; at < sizeof cleaning / sizeof *cleaning; at++)
			if (strstr(*goal, cleaning[at]) != NULL) return 1;
	}
	return forwarded > 1;
}

/* `$(MAKE) MAKEFLAGS="$(MAKEFLAGS)"` would bring the count back. */
static void blank_assigned_jobs(char **argv, const char *jobs)
{
	for (char *at; *argv != NULL; argv++)
		if (!strncmp(*argv, "MAKEFLAGS=", 10) && (at = strstr(*argv, jobs)) != NULL) memset(at, ' ', strlen(jobs));
}

static void withhold_jobs(const struct make_arguments *make, char **flags, char **argv)
{
	char *goals = NULL, *inherited = replace_jobs(flags, WITHHELD_MARK);
	if (inherited != NULL) {
		setenv("MESH_MAKE_JOBS", inherited, 1);
		blank_assigned_jobs(argv, inherited);
	}
	for (int at = 0; at < make->goal_count && at < ORDERED_GOALS_MAX; at++) append_word(&goals, make->goals[at]);
	if (getenv("MESH_ORDERED_GOALS") == NULL)
		fprintf(stderr,
			"mesh: make %s runs one job at a time to keep its goals in order; one make for each goal would be parallel\n",
			goals);
	setenv("MESH_ORDERED_GOALS", goals, 1);
}

/* `$(MAKE) $(MFLAGS)` repeats the inherited count and its jobserver, which is no choice of the project. */
static void drop_repeated_jobs(char **argv, char **flags)
{
	char *inherited = NULL, **kept = argv + 1;
	for (char **word = flags + 1; *word != NULL && strcmp(*word, "--"); word++)
		if (is_job_option(*word)) append_word(&inherited, *word);
	for (char **word = kept; *word != NULL; word++)
		if (!has_word(inherited, *word)) *kept++ = *word;
	*kept = NULL;
}

/* `make` describes `argv`, which may lose options. */
static void set_make_jobs(struct make_arguments *make, char **argv)
{
	const char *offer = getenv("MESH_MAKE_JOBS"), *top = getenv("MESH_MAKE_LEVEL"), *level = getenv("MAKELEVEL");
	if (offer == NULL || top == NULL || strncmp(offer, "-j", 2)) return;
	char **flags = flag_words_of("MAKEFLAGS");
	struct make_arguments inherited = parse_make(flags), gnu = parse_make(flag_words_of("GNUMAKEFLAGS"));
	int has_jobs = inherited.jobs != NULL || inherited.has_jobserver;
	int is_ours = inherited.jobs != NULL && atoi(inherited.jobs) == atoi(offer + 2);
	int is_outermost = atoi(top) == (level == NULL ? 0 : atoi(level)), is_below_make = strchr(top, '+') != NULL;
	int is_withheld = inherited.has_load_limit && getenv("MESH_ORDERED_GOALS") != NULL;
	if (is_ours && make->has_jobserver) {
		drop_repeated_jobs(argv, flags);
		make->jobs = parse_make(argv).jobs;
	}
	/* A recipe that clears MAKEFLAGS often clears MAKELEVEL too. */
	char marked[16];
	snprintf(marked, sizeof marked, "%d+", atoi(top));
	setenv("MESH_MAKE_LEVEL", marked, 1);
	int is_offered = has_jobs ? is_ours : is_withheld || (is_outermost && !is_below_make);
	/* The user or the project has chosen a count, or has removed mesh's. That holds for all makes below. */
	if (make->jobs != NULL || gnu.jobs != NULL || !is_offered) unsetenv("MESH_MAKE_JOBS");
	else if (make->goal_count > 1 && (is_outermost || may_need_order(make))) withhold_jobs(make, flags, argv);
	else if (!has_jobs) replace_jobs(flags, offer);
}
