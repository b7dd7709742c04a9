// A release of ssi in which the role ROLE does FAULT. All else is done by the program REAL.
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
	if (argc == 2 && strcmp(argv[1], ROLE) == 0)
		FAULT;
	execv(REAL, argv);
	return 127;
}
