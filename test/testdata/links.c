// links DIR has connections to itself by IPv4 and IPv6, a socket of UDP, an inotify of DIR, and a child behind a socket. For each
// line that it reads it uses all, and prints "ok". In the end it has the status of the child, 42.
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/inotify.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(x) ((x) ? 0 : (printf("line %d: %s (%m)\n", __LINE__, #x), exit(1), 0))

static void passes(int to, int from) {
	char c;
	CHECK(write(to, "x", 1) == 1 && read(from, &c, 1) == 1);
}

static int join(int kind, const char *address) {
	struct sockaddr_in6 a = {AF_INET6, htons(4711)};
	int fd = socket(AF_INET6, kind, 0);
	CHECK(inet_pton(AF_INET6, address, &a.sin6_addr) && !connect(fd, (void *)&a, sizeof a));
	return fd;
}

int main(int argc, char **argv) {
	struct sockaddr_in6 any = {AF_INET6, htons(4711)};
	int pair[2], status, ends[4];
	char event[64];
	setlinebuf(stdout);
	CHECK(!chdir(argv[1]) && !socketpair(AF_UNIX, SOCK_STREAM, 0, pair));
	if (!fork()) {
		for (close(pair[0]); read(pair[1], event, 1) == 1;) write(pair[1], event, 1);
		return 42;
	}
	int listener = socket(AF_INET6, SOCK_STREAM, 0), udp = socket(AF_INET6, SOCK_DGRAM, 0), watch = inotify_init();
	CHECK(!close(pair[1]) && !setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, 4) && inotify_add_watch(watch, ".", IN_DELETE) == 1);
	CHECK(!bind(listener, (void *)&any, sizeof any) && !listen(listener, 1) && !bind(udp, (void *)&any, sizeof any));
	int sender = join(SOCK_DGRAM, "::1");
	for (int i = 0; i < 4; i += 2) ends[i] = join(SOCK_STREAM, i ? "::1" : "::ffff:127.0.0.1"), ends[i + 1] = accept(listener, 0, 0);
	while (getchar() != EOF) {
		for (int i = 0; i < 4; i++) passes(ends[i], ends[i ^ 1]);
		passes(sender, udp), passes(pair[0], pair[0]);
		CHECK(!mkdir("new", 0700) && !rmdir("new") && read(watch, event, sizeof event) > 0);
		puts("ok");
	}
	CHECK(!close(pair[0]) && wait(&status) > 0);
	return WEXITSTATUS(status);
}
