/* The header of the project that stands in for real ones under `--smallest`. */
int twice(int value);
