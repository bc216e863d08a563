/* The interface of takeover.c. */
#pragma once

#include <stdint.h>
#include <sys/types.h>

#include "answers.h"
#include "pauses.h"

#define TAKEOVERS_MAX 1024

struct takeover {
	pid_t process;
	enum { STOPPING, STOPPED, TIDYING, TIDIED, PRINTING } step;
	int needs_stderr, stderr_fd;
	int has_had_signal; /* its handler of SIGTERM has been entered */
	pid_t printer; /* the child of the spawner that writes its messages */
};

struct takeovers {
	struct pauses *pauses;
	struct answers *answers;
	int count;
	struct takeover all[TAKEOVERS_MAX];
};

/* Pauses the process, and answers `taken` once it is known whether the further steps can work. */
void take_process(struct takeovers *takeovers, pid_t process, uint64_t start_ticks, int needs_stderr);

/* Gives up a takeover before `tidy_process`. Returns 0 if that is too late, and the process must not be resumed. */
int release_process(struct takeovers *takeovers, pid_t process);

/* Lets a taken process delete its temporary files, and answers `tidied`. After this, it cannot go on with its work. */
void tidy_process(struct takeovers *takeovers, pid_t process);

/* Writes the bytes of `hex` to the standard error of a taken process as its user, and makes it exit with 0. */
void end_process(struct takeovers *takeovers, pid_t process, uid_t uid, gid_t gid, const char *hex);

/* Handles a status from wait4, after `hear_of_thread`. */
void hear_of_takeover(struct takeovers *takeovers, pid_t id, int status);
