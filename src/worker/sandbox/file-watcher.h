/* The interface of file-watcher.c. */
#pragma once

__attribute__((noreturn)) void watch_files(char **arguments);
