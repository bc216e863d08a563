/* Node addon that exposes malloc_trim(3) and flock(2). See addon.ts. */
#include <errno.h>
#include <stddef.h>
#include <sys/file.h>

/* Weak, since only glibc has malloc_trim. */
__attribute__((weak)) int malloc_trim(size_t pad);
/* Node-API declarations. All handles are pointers, and each function returns 0 on success. */
typedef void *callback(void *env, void *call);
int napi_create_function(void *env, const char *name, size_t length, callback *, void *data, void **made);
int napi_set_named_property(void *env, void *object, const char *name, void *value);
int napi_get_cb_info(void *env, void *call, size_t *count, void **arguments, void **self, void **data);
int napi_get_value_int32(void *env, void *value, int *number);
int napi_get_boolean(void *env, _Bool truth, void **value);

static void *trim(void *env, void *call)
{
	(void)env, (void)call;
	if (malloc_trim != NULL) malloc_trim(0);
	return NULL;
}

static void *lock(void *env, void *call)
{
	size_t count = 1;
	void *argument, *answer = NULL;
	int file;
	if (napi_get_cb_info(env, call, &count, &argument, NULL, NULL) != 0) return NULL;
	if (napi_get_value_int32(env, argument, &file) != 0) return NULL;
	_Bool was_free = flock(file, LOCK_EX | LOCK_NB) == 0;
	if (was_free || errno == EWOULDBLOCK) napi_get_boolean(env, was_free, &answer);
	return answer;
}

static void offer(void *env, void *exports, const char *name, callback *function)
{
	void *made;
	if (napi_create_function(env, NULL, 0, function, NULL, &made) == 0)
		napi_set_named_property(env, exports, name, made);
}

void *napi_register_module_v1(void *env, void *exports)
{
	offer(env, exports, "trim", trim);
	offer(env, exports, "lock", lock);
	return exports;
}
