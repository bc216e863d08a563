/* Ends a lost server and its compilers; part of mesh-client.c. */

/* Kills the compilers of a lost server, which would write the same files as the next compiler. Returns their number. */
static int kill_orphans(void)
{
	char marker[48], path[64], *word = NULL;
	size_t room = 0;
	int count = 0;
	snprintf(marker, sizeof marker, "MESH_TRACE_PARENT=%d", (int)server_pid);
	DIR *names = opendir("/proc");
	if (names == NULL) return 0;
	for (struct dirent *entry; (entry = readdir(names)) != NULL;) {
		struct stat file;
		int pid = atoi(entry->d_name);
		snprintf(path, sizeof path, "/proc/%d/environ", pid);
		FILE *variables = pid > 0 && stat(path, &file) == 0 && file.st_uid == geteuid() ? fopen(path, "re") : NULL;
		if (variables == NULL) continue;
		while (getdelim(&word, &room, 0, variables) > 0)
			if (!strcmp(word, marker)) count += kill(pid, SIGKILL) == 0;
		fclose(variables);
	}
	free(word);
	closedir(names);
	return count;
}

/* Makes sure that a lost server writes no output later. */
static void fence_server(void)
{
	if (is_hung && server_pid > 0 && kill(server_pid, SIGKILL) == 0)
		poll(&(struct pollfd){.fd = server, .events = POLLRDHUP}, 1, 1000);
	close(server);
	int rounds = 1000 / LOOK_MS;
	do pause_briefly();
	while (is_compile && has_begun && kill_orphans() > 0 && --rounds > 0);
}
