/*
 * Pauses and resumes processes of builds for spawner.c; part of mesh-sandbox.c.
 *
 * A process is paused by attaching to its threads with ptrace, and resumed by detaching. Unlike SIGSTOP, that is not
 * reported to its parent, and the kernel resumes it if the spawner dies (ADR 73).
 */
#include <dirent.h>
#include <sys/ptrace.h>

#define PAUSED_THREADS_MAX 65536
/* Maximum number of times that a process's threads are listed, since it may start more until all have stopped. */
#define LISTINGS_MAX 4

struct paused_thread {
	pid_t id, process;
	int is_stopped; /* only a stopped thread can be detached */
	int is_resumed; /* it is detached as soon as it has stopped */
	int signal; /* a signal that arrived while it was being paused, and is delivered when it is resumed */
};

static struct paused_thread paused[PAUSED_THREADS_MAX];
static int paused_count;

static struct paused_thread *paused_thread_of(pid_t id)
{
	for (int at = 0; at < paused_count; at++)
		if (paused[at].id == id) return &paused[at];
	return NULL;
}

static void forget_thread(struct paused_thread *thread)
{
	*thread = paused[--paused_count];
}

/* Fails only for a thread that has been killed, whose exit the spawner then passes on by waiting for it. */
static void detach(pid_t id, int signal)
{
	ptrace(PTRACE_DETACH, id, NULL, (void *)(intptr_t)signal);
}

static void resume_process(pid_t process)
{
	for (int at = paused_count - 1; at >= 0; at--) {
		struct paused_thread *thread = &paused[at];
		if (thread->process != process) continue;
		thread->is_resumed = 1;
		if (!thread->is_stopped) continue;
		detach(thread->id, thread->signal);
		forget_thread(thread);
	}
}

/* Returns 1 if the thread was not attached before, 0 if it was or has exited, and -1 if it cannot be paused. */
static int pause_thread(pid_t process, pid_t id)
{
	struct paused_thread *known = paused_thread_of(id);
	if (known != NULL) return known->is_resumed = 0;
	if (paused_count == PAUSED_THREADS_MAX) return -1;
	if (ptrace(PTRACE_SEIZE, id, NULL, NULL) < 0) return errno == ESRCH ? 0 : -1;
	ptrace(PTRACE_INTERRUPT, id, NULL, NULL);
	paused[paused_count++] = (struct paused_thread){.id = id, .process = process};
	return 1;
}

/* Returns 0 if the process keeps running, because the build traces it or this machine forbids ptrace. */
static int pause_process(pid_t process)
{
	char path[64];
	snprintf(path, sizeof path, "/proc/%d/task", process);
	DIR *threads = opendir(path);
	if (threads == NULL) return errno == ENOENT;
	int found = 1;
	for (int listing = 0; listing < LISTINGS_MAX && found > 0; listing++) {
		rewinddir(threads);
		found = 0;
		for (const struct dirent *entry; found >= 0 && (entry = readdir(threads)) != NULL;) {
			pid_t id = (pid_t)strtol(entry->d_name, NULL, 10);
			int result = id > 0 ? pause_thread(process, id) : 0;
			if (result != 0) found = result;
		}
	}
	closedir(threads);
	if (found < 0) resume_process(process);
	return found >= 0;
}

/* Handles a status from wait4. Returns 1 if it only says that a thread has stopped. */
static int hear_of_thread(pid_t id, int status)
{
	struct paused_thread *thread = paused_thread_of(id);
	if (!WIFSTOPPED(status)) {
		if (thread != NULL) forget_thread(thread);
		return 0;
	}
	int signal = status >> 16 == 0 ? WSTOPSIG(status) : 0;
	if (thread != NULL && !thread->is_resumed) {
		thread->is_stopped = 1;
		thread->signal = signal;
		return 1;
	}
	detach(id, signal);
	if (thread != NULL) forget_thread(thread);
	return 1;
}
