/*
 * An addon of Node with one function, which gives the free pages of the C library's heap back to the system. The
 * library gives back by itself only what is at the end of a heap, and Node has no call for the rest.
 */
#include <stddef.h>

/* Only glibc has it. */
__attribute__((weak)) int malloc_trim(size_t pad);
/* Of Node-API, whose handles are all pointers. */
int napi_create_function(void *env, const char *name, size_t length, void *(*call)(void *, void *), void *data, void **made);

static void *trim(void *env, void *arguments)
{
	(void)env, (void)arguments;
	if (malloc_trim != NULL) malloc_trim(0);
	return NULL;
}

void *napi_register_module_v1(void *env, void *exports)
{
	void *made;
	return napi_create_function(env, "trim", 4, trim, NULL, &made) == 0 ? made : exports;
}
