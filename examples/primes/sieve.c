#include <stdlib.h>

#include "sieve.h"

long count_primes(long limit)
{
	char *is_composite = calloc(limit, 1);
	if (is_composite == NULL) return -1;
	long count = 0;
	for (long n = 2; n < limit; n++) {
		if (is_composite[n]) continue;
		count++;
		for (long multiple = 2 * n; multiple < limit; multiple += n) is_composite[multiple] = 1;
	}
	free(is_composite);
	return count;
}
