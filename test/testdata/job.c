// A batch job. It prints its node and its arguments, and exits with its first argument as the status.
// With "-" it prints one line of its input, too.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
	printf("on%ld", syscall(0x5501));
	for (int i = 1; i < argc; i++)
		printf(" %s", argv[i]);
	if (argc > 1 && !strcmp(argv[1], "-"))
		for (char c = ' '; c != '\n' && putchar(c) && read(0, &c, 1) == 1;) {
		}
	puts("");
	return argc > 1 ? atoi(argv[1]) : 0;
}
