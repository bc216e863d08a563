/* Finds the command and the compiler in the arguments, and runs calls that need no Node; part of mesh-client.c. */

static int is_test_launcher(const char *program)
{
	const char *name = strrchr(program, '/');
	return name != NULL && !strcmp(name, "/mesh-test");
}

/*
 * Returns whether a call of a compiler has no operand, only preprocesses, or has stdin, stdout or /dev/null as its
 * source or output. commands/cc.ts would run these unchanged too, and decides all doubtful cases.
 */
static int is_probe(char **words)
{
	int has_operand = 0, preprocesses = 0, may_scan_modules = 0;
	/* The arguments of a test mean nothing to mesh. */
	if (is_test_launcher(*words)) return 0;
	for (char **at = words + 1; *at != NULL; at++) {
		const char *word = *at, *last = at[-1];
		int is_file = *last != '-' || !strcmp(last, "-o") || !strcmp(last, "-c") || !strcmp(last, "-S");
		if (is_file && (!strcmp(word, "-") || !strcmp(word, "/dev/null"))) return 1;
		has_operand |= *word != '-' || !strncmp(word, "-Wl,", 4) || !strncmp(word, "-l", 2);
		preprocesses |= strncmp(last, "-X", 2) && (!strcmp(word, "-E") || !strcmp(word, "-M") || !strcmp(word, "-MM"));
		may_scan_modules |= *word == '@' || !strncmp(word, "-fdeps-", 7);
	}
	return !has_operand || (preprocesses && !may_scan_modules);
}

/* Node cannot pass on an argument that is not UTF-8. */
static int is_utf8(const char *word)
{
	for (const unsigned char *at = (const unsigned char *)word; *at != 0;) {
		int more = *at < 0x80 ? 0 : *at < 0xc2 ? -1 : *at < 0xe0 ? 1 : *at < 0xf0 ? 2 : *at < 0xf5 ? 3 : -1;
		if (more < 0) return 0;
		/* The second byte shows overlong forms, surrogates, and numbers beyond U+10FFFF. */
		if (more > 1 && at[1] < (*at == 0xe0 ? 0xa0 : *at == 0xf0 ? 0x90 : 0x80)) return 0;
		if (more > 1 && at[1] > (*at == 0xed ? 0x9f : *at == 0xf4 ? 0x8f : 0xbf)) return 0;
		for (at++; more > 0; more--, at++)
			if ((*at & 0xc0) != 0x80) return 0;
	}
	return 1;
}

static int are_utf8(char **words)
{
	while (*words != NULL && is_utf8(*words)) words++;
	return *words == NULL;
}

/* Skips the global options of mesh, and with `is_of_cc` those of `mesh cc`. */
static char **skip_options(char **word, int is_of_cc)
{
	static const char *const with_value[] = {"--node", "--socket", "--data", "--color"};
	while (*word != NULL && **word == '-') {
		const char *option = *word++;
		word += is_of_cc && *word != NULL && !strcmp(option, "--image");
		for (size_t i = 0; i < sizeof with_value / sizeof *with_value; i++)
			word += *word != NULL && !strcmp(option, with_value[i]);
	}
	return word;
}

/* Sets `compiler`. Execs it directly if an argument is not UTF-8, as in some old projects' file names and macros. */
static void take_compiler(char **words)
{
	if (*words == NULL) return;
	compiler = words;
	is_test = is_test_launcher(*words);
	/* A compiler that mesh runs has called this one, which belongs to the same compile. */
	if (getenv("MESH_TRACE_PARENT") != NULL) run_program(compiler, original);
	/* Options of `mesh cc` itself are left for Node to check. */
	if (!are_utf8(compiler) || (compiler == node + 3 && is_probe(compiler))) run_program(compiler, original);
}
