// Device operations that the tests cannot do in a shell. On failure it prints the errno name and exits with 1.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>

static long must(long r) {
	if (r < 0) {
		puts(strerrorname_np(errno));
		exit(1);
	}
	return r;
}

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1e6 + t.tv_nsec / 1e3;
}

// pair makes a raw terminal, prints its name below /dev, and is its other end until the input ends.
static void pair(void) {
	int master = must(posix_openpt(O_RDWR | O_NOCTTY));
	unlockpt(master);
	int slave = must(open(ptsname(master), O_RDWR | O_NOCTTY));
	struct termios t;
	tcgetattr(slave, &t);
	cfmakeraw(&t);
	tcsetattr(slave, TCSANOW, &t);
	puts(ptsname(master) + strlen("/dev/"));
	struct pollfd p[] = {{0, POLLIN}, {master, POLLIN}};
	for (char b[1024]; poll(p, 2, -1) > 0;)
		for (int i = 0; i < 2; i++) {
			int n = p[i].revents ? read(p[i].fd, b, sizeof b) : -1;
			if (n == 0)
				return;
			if (n > 0)
				must(write(i ? 1 : master, b, n));
		}
}

// edges copies a device to the output as event loops do, up to a full stop.
static void edges(int fd) {
	int ep = epoll_create1(0);
	struct epoll_event e = {EPOLLIN | EPOLLOUT | EPOLLET};
	must(epoll_ctl(ep, EPOLL_CTL_ADD, fd, &e));
	puts("waits");
	for (char c;; epoll_wait(ep, &e, 1, -1)) {
		while (read(fd, &c, 1) == 1)
			if (c == '.')
				return;
			else
				putchar(c);
		must(errno == EAGAIN ? 0 : -1);
	}
}

// tcp connects to an address or, without an address, accepts a connection.
static int tcp(char *addr, char *port) {
	struct sockaddr_in at = {AF_INET, htons(atoi(port)), {addr ? inet_addr(addr) : 0}};
	int s = must(socket(AF_INET, SOCK_STREAM, 0));
	if (!addr) {
		setsockopt(s, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
		must(bind(s, (void *)&at, sizeof at) | listen(s, 1));
		return must(accept(s, NULL, NULL));
	}
	while (connect(s, (void *)&at, sizeof at) < 0)
		usleep(50000);
	return s;
}

// talk is a side of a connection: sink prints the MB/s of source, and ping the µs of a byte to echo and back.
static void talk(char *side, int s) {
	static char b[1 << 20];
	double began = now();
	if (!strcmp(side, "source")) {
		for (int i = 0; i < 64; i++)
			must(write(s, b, sizeof b));
	} else if (!strcmp(side, "sink")) {
		while (must(read(s, b, sizeof b)))
			;
		printf("%.1f\n", 64 * sizeof b / (now() - began));
	} else if (!strcmp(side, "echo")) {
		while (must(read(s, b, 1)))
			must(write(s, b, 1));
	} else {
		for (int i = 0; i < 500; i++)
			must(write(s, b, 1)), must(read(s, b, 1));
		printf("%.3f\n", (now() - began) / 500);
	}
}

static void nothing(int signal) {}

int main(int argc, char **argv) {
	setbuf(stdout, NULL);
	char *what = argv[1], b[4096] = {0};
	if (!strcmp(what, "pair")) {
		pair();
		return 0;
	} else if (strstr("source sink echo ping", what)) {
		talk(what, tcp(argc > 3 ? argv[2] : NULL, argv[argc - 1]));
		return 0;
	}
	char *how = argv[3]; // letters for the flags
	int flags = (strchr(how, 'w') ? O_RDWR : strchr(how, 'o') ? O_WRONLY : O_RDONLY) | (strchr(how, 'x') ? O_EXCL : 0) |
		    (strchr(how, 'n') ? O_NONBLOCK : 0) | (strchr(how, 'c') ? 0 : O_NOCTTY);
	int fd = must(open(argv[2], flags));
	if (!strcmp(what, "open")) {
		puts("ok");
	} else if (!strcmp(what, "hold")) { // and for each line read up to so many bytes
		for (puts("held"); fgets(b, sizeof b, stdin);) {
			int n = read(fd, b, atoi(b));
			printf("%.*s\n", n < 0 ? 99 : n, n < 0 ? strerrorname_np(errno) : b);
		}
	} else if (!strcmp(what, "ioctl")) { // with an address, or with a number
		must(ioctl(fd, strtoul(argv[4], NULL, 0), argc > 5 ? strtoul(argv[5], NULL, 0) : (unsigned long)b));
		printf("%d\n", *(int *)b);
	} else if (!strcmp(what, "read")) { // a byte, with a signal if there is none
		sigaction(SIGALRM, &(struct sigaction){.sa_handler = nothing}, NULL);
		ualarm(argc > 4 ? atoi(argv[4]) : 0, argc > 4 ? atoi(argv[4]) : 0);
		printf("%ld\n", must(read(fd, b, 1)));
	} else if (!strcmp(what, "cat")) { // which knows no EINTR
		for (puts("reads"); must(read(fd, b, 1)) && *b != '.';)
			putchar(*b);
	} else if (!strcmp(what, "edges")) {
		edges(fd);
	} else if (!strcmp(what, "session")) { // of a shell
		if (tcgetsid(fd) != getpid())
			must(ioctl(fd, TIOCSCTTY, 0));
		for (int i = 0; i < 3; i++)
			dup2(fd, i);
		signal(SIGINT, SIG_DFL); // a script has started it in the background
		execvp(argv[4], argv + 4);
	} else if (!strcmp(what, "times")) { // µs of an open, or of a read of a byte
		int n = atoi(argv[5]);
		double began = now();
		for (int i = 0; i < n; i++)
			must(*argv[4] == 'o' ? close(must(open(argv[2], flags))) : read(fd, b, 1));
		printf("%.3f\n", (now() - began) / n);
	}
	return 0;
}
