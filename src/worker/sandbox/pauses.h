/* The interface of pauses.c. */
#pragma once

#include <stdint.h>
#include <sys/types.h>

#define PAUSED_THREADS_MAX 65536

struct paused_thread {
	pid_t id, process;
	int is_stopped; /* only a stopped thread can be detached */
	int is_resumed; /* it is detached as soon as it has stopped */
	int signal; /* a signal that arrived while it was being paused, and is delivered when it is resumed */
};

struct pauses {
	int count;
	struct paused_thread threads[PAUSED_THREADS_MAX];
};

void resume_process(struct pauses *pauses, pid_t process);

/*
 * Pauses the process with this PID and start time, if it still exists. Returns 0 if it keeps running, because the build
 * traces it or this machine forbids ptrace.
 */
int pause_process(struct pauses *pauses, pid_t process, uint64_t start_ticks);

/* Returns 1 if all threads of a paused process have stopped, 0 if not yet, and -1 if the process is not paused. */
int has_stopped(const struct pauses *pauses, pid_t process);

/* Forgets a thread that is traced until its exit. */
void forget_thread_of(struct pauses *pauses, pid_t id);

/* Handles a status from wait4. Returns 1 if it only says that a thread has stopped. */
int hear_of_thread(struct pauses *pauses, pid_t id, int status);

void kill_paused(const struct pauses *pauses);
