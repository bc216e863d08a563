CC = gcc
all: main.o twice.o
main.o twice.o: twice.h
