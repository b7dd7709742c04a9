// unixtimes serve ADDRESS | trip ADDRESS | stream ADDRESS | connect ADDRESS: an address is a path, or one of IPv4.
// The server echoes small reads; the others print microseconds (the median), or MB/s.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

static union { struct sockaddr any; struct sockaddr_un path; struct sockaddr_in ip; } to;
static char data[1 << 17];
static double times[20000];

static void must(int ok, const char *what) { if (!ok) { perror(what); exit(1); } }
static int less(const void *a, const void *b) { return *(double *)a < *(double *)b ? -1 : 1; }

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1e6 + t.tv_nsec / 1e3;
}

static int make(int (*call)(int, const struct sockaddr *, socklen_t)) {
	int s = socket(to.any.sa_family, SOCK_STREAM, 0), on = 1;
	if (to.any.sa_family == AF_INET) setsockopt(s, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
	must(call(s, &to.any, sizeof to.path) == 0, "bind or connect");
	return s;
}

int main(int argc, char **argv) {
	if (inet_aton(argv[2], &to.ip.sin_addr)) to.ip.sin_family = AF_INET, to.ip.sin_port = htons(4711);
	else to.path.sun_family = AF_UNIX, strcpy(to.path.sun_path, argv[2]);
	int n = 0, s;
	double began = now();
	if (!strcmp(argv[1], "serve")) {
		must(listen(s = make(bind), 128) == 0, "listen");
		if (fork()) return 0;
		for (close(1), close(2);; close(n))
			for (n = accept(s, 0, 0); (argc = read(n, data, sizeof data)) > 0;)
				if (data[0]) write(n, data, argc);
	} else if (!strcmp(argv[1], "stream")) {
		for (s = make(connect); now() - began < 1e6; n++) must(write(s, data, sizeof data) == sizeof data, "write");
		shutdown(s, SHUT_WR), read(s, data, 1);
		return !printf("%.0f\n", n * sizeof data / (now() - began));
	}
	int trip = !strcmp(argv[1], "trip");
	for (s = trip ? make(connect) : -1; n < 20000 && now() - began < 1e6; n++) {
		double t = now();
		if (trip) must(write(s, "x", 1) == 1 && read(s, data, 1) == 1, "echo");
		else s = make(connect);
		times[n] = now() - t;
		if (!trip) must(write(s, "x", 1) == 1 && read(s, data, 1) == 1 && close(s) == 0, "echo");
	}
	qsort(times, n, sizeof *times, less);
	return !printf("%.2f\n", times[n / 2]);
}
