/*
 * mesh-client: runs one `mesh` command in a resident Node process (the server), because starting Node takes 0.2 s of
 * CPU time. `bin/mesh` invokes it as `mesh-client NODE MAIN [ARGUMENT...]`.
 *
 * If no server is usable, it execs NODE MAIN ARGUMENT... instead. A server is started on the second command within a
 * minute, so that a single command leaves no process behind, or by a build. See warm-main.ts.
 *
 * A compile survives the loss of its server (docs/compile-path.md). The client kills what is left of that server, and
 * has a new one queue the compile for a local CPU. If that fails too, it execs the compiler.
 *
 * For `mesh with`, the server prepares the build and sums it up, but the build is a child of this process. If the
 * server is lost, the build goes on, and NODE MAIN does the rest. If there is none at the start, NODE MAIN runs the
 * build, and is the server of its compiles: see build-server.ts.
 *
 * `mesh-client --wait COMMAND...` only waits for a command that Node starts.
 *
 * Some rules of the TypeScript are repeated here, for when no Node runs. test/cli/warm/shared-rules.ts has their cases.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <getopt.h>
#include <grp.h>
#include <libgen.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* A silent server is hung after this time, or after the longer one while it uses the CPU. */
#define SILENT_S 10
#define BUSY_S 60
#define DECLINED "it is full, or cannot watch its program for changes"

extern char **environ;
static char **node; /* NODE MAIN ARGUMENT... */
static int server = -1;
static pid_t server_pid;
/* The caller's environment. `environ` has additions for Node. */
static char **original;
/* The compiler command line of `mesh cc`. */
static char **compiler;
/* Whether the command is `cc` or `thinlto`, which can be repeated. */
static int is_compile;
/* Whether `compiler` starts a test of `mesh with --tests`. */
static int is_test;
/* Whether the command is `with` or `make`. */
static int is_build;
/* Why the compile has lost a server, or NULL. */
static const char *lost;
/* Why there is no resident process, for the summary of a build; or NULL. */
static const char *missing;
/* The name of the socket of a server that has this process's state. */
static char server_name[17];
/* The socket of an enclosing `mesh with` that serves its own compiles, or NULL. */
static const char *build_socket;
/* Whether `server` is that socket. */
static int is_served_by_build;

#include "client/environment.c"
#include "client/metadata-notice.c"
#include "client/cpu-slots.c"
#include "client/fallback.c"
#include "client/arguments.c"
#include "client/make-jobs.c"
#include "client/launcher.c"
#include "client/socket-path.c"
#include "client/find-server.c"
#include "client/protocol.c"
#include "client/fence.c"
#include "client/build-child.c"

__attribute__((noreturn)) static void run_build(void)
{
	if (!are_utf8(node) || !are_utf8(original) || !find_server()) run_here();
	char **fields = run_in_server();
	if (fields == NULL) run_without("it did not answer");
	if (fields == node) run_without(DECLINED);
	child_status = run_child(fields);
	run_in_server();
	/* The server is lost, so it has not removed its FIFO. */
	if (unlink(fields[0]) == 0) rmdir(dirname(fields[0]));
	char ended[48];
	snprintf(ended, sizeof ended, "%d %d", (int)getpid(), child_status);
	setenv("MESH_BUILD_EXIT", ended, 1);
	run_here();
}

/* Runs the command in the connected server. Returns 0 if that declines it, and 1 if the server is lost. */
static int try_server(void)
{
	char **program = run_in_server();
	if (program == node) {
		close(server);
		return 0;
	}
	if (program != NULL) run_program(program, original);
	if (has_begun && !is_compile) {
		fprintf(stderr, "mesh: the process that ran this command ended early; run it again with MESH_WARM=0\n");
		exit(EXIT_UNAVAILABLE);
	}
	fence_server();
	if (has_begun || is_hung) lost = "the process that ran this command hung or ended early";
	return 1;
}

int main(int argc, char **argv)
{
	if (argc > 0) launch(argv);
	if (argc < 3) return 2;
	if (!strcmp(argv[1], "--wait")) return run_for_node(argv + 2);
	/* Open /dev/null on closed standard descriptors, so that the socket does not get one of them. */
	int null = open("/dev/null", O_RDWR);
	while (null >= 0 && null < 3) null = dup(null);
	close(null);
	node = argv + 1;
	original = restore_environment() ? words_of(NULL, 0, environ) : variables_of_caller();
	char **words = skip_options(node + 2, 0);
	const char *command = *words == NULL ? "" : *words, *choice = getenv("MESH_WARM");
	if (!strcmp(command, "cc")) take_compiler(skip_options(words + 1, 1));
	is_compile = compiler != NULL || !strcmp(command, "thinlto");
	if (is_compile) use_places_of_build();
	set_code_cache();
	is_build = !strcmp(command, "with") || !strcmp(command, "make");
	if (!strcmp(command, "resident")) run_here();
	name_server();
	if (reach_build()) try_server();
	is_served_by_build = 0;
	if (choice != NULL && !strcmp(choice, "0")) run_without("MESH_WARM=0 is set");
	/* A private node must inherit this process's limits and cgroup, and such a command leaves nothing running. */
	for (char **word = node + 2; *word != NULL && strcmp(*word, "--"); word++)
		if (!strcmp(*word, "--standalone")) run_here();
	find_place();
	if (is_build) run_build();
	/* A dying server may still take the second connection. */
	for (int tries = is_compile ? 3 : 1; tries > 0 && find_server(); tries--)
		if (!try_server()) run_without(DECLINED);
	run_here();
}
