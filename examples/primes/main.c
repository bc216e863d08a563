#include <stdio.h>

#include "sieve.h"

int main(void)
{
	long count = count_primes(1000000);
	if (count < 0) return 1;
	printf("There are %ld primes below one million.\n", count);
	return 0;
}
