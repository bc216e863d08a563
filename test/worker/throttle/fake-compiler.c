/*
 * A program to be named cc1. `cc1 NAME [MIB [THREADS]]` takes that much memory, and keeps its CPU busy until a file
 * `go` or `go-NAME` exists. With THREADS, its main thread sleeps meanwhile, as that of rustc does. With the variable
 * CPU_MS, it also ends once it has had that much CPU time.
 */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static char file[256];
char *memory;

static void *spin(void *unused)
{
	const char *cpu_ms = getenv("CPU_MS");
	while (access("go", F_OK) != 0 && access(file, F_OK) != 0)
		if (cpu_ms != NULL && clock() / (CLOCKS_PER_SEC / 1000) >= atol(cpu_ms)) break;
	return unused;
}

int main(int count, char **arguments)
{
	size_t bytes = count > 2 ? strtoul(arguments[2], NULL, 10) << 20 : 0;
	int thread_count = count > 3 ? atoi(arguments[3]) : 0;
	pthread_t threads[16];
	snprintf(file, sizeof file, "go-%s", arguments[1]);
	memory = memset(malloc(bytes + 1), 1, bytes);
	for (int i = 0; i < thread_count; i++) pthread_create(&threads[i], NULL, spin, NULL);
	for (int i = 0; i < thread_count; i++) pthread_join(threads[i], NULL);
	spin(NULL);
	return 0;
}
