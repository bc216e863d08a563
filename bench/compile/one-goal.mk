all:
	@$(MAKE) $(BENCH_GOALS)
