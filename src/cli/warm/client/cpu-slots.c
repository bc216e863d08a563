/* The rule of cpu-slots.ts, for a compile that no Node can run; part of mesh-client.c. */

#define SLOT_POLL_MS 50

static long number_in(const char *directory, const char *name, int column)
{
	char path[4096 + 64];
	long numbers[2] = {0};
	snprintf(path, sizeof path, "%s/%s", directory, name);
	FILE *file = fopen(path, "re");
	if (file == NULL) return 0;
	int count = fscanf(file, "%ld %ld", &numbers[0], &numbers[1]);
	fclose(file);
	return count > column ? numbers[column] : 0;
}

/* Returns the CPUs that the affinity mask and the quotas of the cgroups above this process allow. */
static long usable_cpus(void)
{
	cpu_set_t mask[4] = {0};
	long cpus = sched_getaffinity(0, sizeof mask, mask) == 0 ? CPU_COUNT_S(sizeof mask, mask) : 1;
	char line[4000], directory[4096];
	FILE *groups = fopen("/proc/self/cgroup", "re");
	while (groups != NULL && fgets(line, sizeof line, groups) != NULL) {
		int is_unified = !strncmp(line, "0::", 3);
		char *path = strchr(line, '/');
		if (path == NULL || !(is_unified || strstr(line, ":cpu,") || strstr(line, ":cpu:"))) continue;
		for (char *end = path + strcspn(path, "\n"); end != NULL; end = strrchr(path, '/')) {
			*end = 0;
			snprintf(directory, sizeof directory, "/sys/fs/cgroup%s%s", is_unified ? "" : "/cpu", path);
			long quota = number_in(directory, is_unified ? "cpu.max" : "cpu.cfs_quota_us", 0);
			long period = number_in(directory, is_unified ? "cpu.max" : "cpu.cfs_period_us", is_unified);
			if (quota > 0 && period > 0 && quota / period < cpus) cpus = quota / period;
		}
	}
	if (groups != NULL) fclose(groups);
	return cpus < 1 ? 1 : cpus;
}

/* Waits for a CPU of the enclosing `mesh with`. The compiler inherits the socket, and so holds the CPU until it ends.
 */
static void take_cpu_of_build(void)
{
	char space[64] = "", own[16];
	if (pid_of_build() <= 0 || readlink("/proc/self/ns/pid", space, sizeof space - 1) < 0) return;
	int slot = socket(AF_UNIX, SOCK_STREAM, 0);
	for (long cpus = usable_cpus(), at = 0;; at = (at + 1) % cpus) {
		struct sockaddr_un address = {.sun_family = AF_UNIX};
		int size = snprintf(
			address.sun_path + 1, sizeof address.sun_path - 1, "mesh-cpu-%s-%d-%ld", space, (int)pid_of_build(), at);
		if (bind(slot, (struct sockaddr *)&address, (socklen_t)(sizeof address.sun_family + 1 + (size_t)size)) == 0)
			break;
		if (errno != EADDRINUSE) return;
		if (at + 1 == cpus) poll(NULL, 0, SLOT_POLL_MS);
	}
	/* A compiler that this one calls must not wait for a second CPU. */
	snprintf(own, sizeof own, "%d", (int)getpid());
	setenv("MESH_TRACE_PARENT", own, 1);
}
