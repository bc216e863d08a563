/* Keeps a repeated rustc from telling cargo again that a crate's metadata is ready; part of mesh-client.c. */

/* Whether cargo has been told. It panics if it is told twice. */
static int has_announced;
static const char METADATA_NOTICE[] = ".rmeta\",\"emit\":\"metadata\"}\n";

/* Looks for the notice about the metadata, which may span two pieces of stderr. */
static void scan_for_notice(const char *bytes, size_t size)
{
	static size_t matched;
	for (size_t at = 0; at < size && !has_announced; at++) {
		matched = bytes[at] == METADATA_NOTICE[matched] ? matched + 1 : bytes[at] == METADATA_NOTICE[0];
		has_announced = matched == sizeof METADATA_NOTICE - 1;
	}
}

/* Sends stderr through a child process that drops the notice about the metadata. */
static void filter_notice(void)
{
	int ends[2];
	if (pipe2(ends, O_CLOEXEC) < 0) return;
	pid_t pid = fork();
	if (pid > 0) dup2(ends[1], 2);
	if (pid != 0) return;
	dup2(ends[0], 0);
	close(ends[1]);
	char *line = NULL;
	size_t room = 0;
	for (ssize_t size; (size = getline(&line, &room, stdin)) > 0;)
		if (strstr(line, METADATA_NOTICE) == NULL) fwrite(line, 1, (size_t)size, stderr);
	_exit(0);
}
