/* What a test's process inherits from the harness, and which processes are its own; part of mesh-test.c. */

/* The kernel counts these for all processes of a user, or only calls that end the test could reach them. */
#define IS_OF_MACHINE(resource) ((resource) > RLIMIT_AS || (resource) == RLIMIT_NPROC || (resource) == RLIMIT_MEMLOCK)

static struct {
	enum { FOLLOWS, LEADS_GROUP, LEADS_SESSION } rank;
	unsigned long long ignored_signals;
	struct rlimit limits[RLIMIT_NLIMITS];
	int limit_count;
} inherited;

/* A job has its own namespace, so all later ids are the test's too. */
static pid_t first_pid;

/* job.ts writes the rank, the mask of the ignored signals, and the soft and hard limits in the kernel's order. */
static void read_inherited(void)
{
	FILE *file = fopen(OWN "/process", "re");
	int rank;
	if (file == NULL || fscanf(file, "%d %llx", &rank, &inherited.ignored_signals) != 2) _exit(EXIT_OWN_FAULT);
	inherited.rank = rank;
	for (long soft, hard; inherited.limit_count < RLIMIT_NLIMITS && fscanf(file, "%ld %ld", &soft, &hard) == 2;)
		inherited.limits[inherited.limit_count++] = (struct rlimit){(rlim_t)soft, (rlim_t)hard};
	fclose(file);
}

static int exceeds_own_limit(int resource)
{
	struct rlimit own;
	return getrlimit(resource, &own) < 0 || inherited.limits[resource].rlim_cur > own.rlim_max;
}

/* Call it in the process that becomes the test. Returns 0 if this worker cannot give it the conditions. */
static int inherit(void)
{
	for (int resource = 0; resource < inherited.limit_count; resource++) {
		struct rlimit own, limit = inherited.limits[resource];
		/* A core dump would go wherever the worker's kernel sends it. */
		if (resource == RLIMIT_CORE) limit.rlim_cur = 0;
		else if (exceeds_own_limit(resource) && !IS_OF_MACHINE(resource) && resource != RLIMIT_NOFILE) return 0;
		getrlimit(resource, &own);
		if (limit.rlim_max > own.rlim_max) limit.rlim_max = own.rlim_max;
		if (limit.rlim_cur > limit.rlim_max) limit.rlim_cur = limit.rlim_max;
		if (setrlimit(resource, &limit) < 0) return 0;
	}
	for (int number = 1; number <= 64; number++)
		signal(number, inherited.ignored_signals >> (number - 1) & 1 ? SIG_IGN : SIG_DFL);
	return inherited.rank == FOLLOWS || (inherited.rank == LEADS_GROUP ? setpgid(0, 0) : setsid()) >= 0;
}

/* Observation costs CPU time, and a worker may allow fewer open files than the client's machine. */
static void check_limits(int status)
{
	if ((WIFSIGNALED(status) && WTERMSIG(status) == SIGXCPU) || (status != 0 && exceeds_own_limit(RLIMIT_NOFILE)))
		doubt("limit", "");
}

/* Ends the test unless the id is that of a process which it has now, or if negative, that of such a group. */
static void require_own_process(pid_t id)
{
	if (labs(id) < first_pid || kill(id, 0) < 0) doubt("other", "");
}
