/* Returns the number of primes below `limit`, or -1 if memory runs out. */
long count_primes(long limit);
