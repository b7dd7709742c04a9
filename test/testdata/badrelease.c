// A faulty release of ssi: the daemon ROLE executes FAULT. Everything else is passed to the binary REAL.
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
	if (argc == 2 && strcmp(argv[1], ROLE) == 0)
		FAULT;
	execv(REAL, argv);
	return 127;
}
