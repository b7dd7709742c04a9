// answer PORT LETTER [ADDRESS [foreground]] is a TCP and UDP server that prints its PID and goes into the background.
// It answers each datagram with LETTER. On a connection it executes these one-byte commands, and then answers with
// LETTER:
//
//	?  nothing
//	l  listen on PORT+1, too
//	c  close that listener
//	d  send a megabyte
#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { UDP, FIRST, SECOND, CONNECTIONS, ALL = 256 };

static const char *address = "0.0.0.0";

static int bound(int type, int port)
{
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(port)};
	struct sockaddr_in6 at6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
	int six = inet_pton(AF_INET6, address, &at6.sin6_addr), fd = socket(six ? AF_INET6 : AF_INET, type, 0), on = 1;
	inet_pton(AF_INET, address, &at.sin_addr);
	setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
	if (type == SOCK_STREAM)
		setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
	else
		setsockopt(fd, IPPROTO_IP, IP_PKTINFO, &on, sizeof on);
	if (bind(fd, six ? (void *)&at6 : &at, six ? sizeof at6 : sizeof at) || (type == SOCK_STREAM && listen(fd, 64))) {
		perror("answer");
		exit(1);
	}
	return fd;
}

// datagram answers a datagram from the address that it was sent to.
static void datagram(int fd, char letter)
{
	struct sockaddr_storage from;
	char byte, control[CMSG_SPACE(sizeof(struct in_pktinfo))];
	struct iovec data = {&byte, 1};
	struct msghdr m = {.msg_name = &from, .msg_namelen = sizeof from, .msg_iov = &data, .msg_iovlen = 1,
			   .msg_control = control, .msg_controllen = sizeof control};
	if (recvmsg(fd, &m, MSG_DONTWAIT) < 0)
		return;
	byte = letter;
	sendmsg(fd, &m, 0);
}

int main(int argc, char **argv)
{
	static struct pollfd all[ALL];
	static char in[1 << 16], zeros[1 << 20];
	if (argc < 3)
		return 2;
	if (argc > 3)
		address = argv[3];
	int port = atoi(argv[1]);
	for (int i = 0; i < ALL; i++)
		all[i] = (struct pollfd){.fd = -1, .events = POLLIN};
	all[UDP].fd = bound(SOCK_DGRAM, port);
	all[FIRST].fd = bound(SOCK_STREAM, port);
	signal(SIGPIPE, SIG_IGN);
	if (argc <= 4) {
		pid_t child = fork();
		if (child)
			return printf("%d\n", child) < 0;
		setsid();
	}
	if (!freopen("/dev/null", "r", stdin) || !freopen("/dev/null", "w", stdout) || !freopen("/dev/null", "w", stderr))
		return 1;
	for (;;) {
		if (poll(all, ALL, -1) <= 0)
			continue;
		if (all[UDP].revents)
			datagram(all[UDP].fd, *argv[2]);
		for (int i = FIRST; i < ALL; i++) {
			if (!all[i].revents)
				continue;
			if (i < CONNECTIONS) {
				int spare = CONNECTIONS;
				while (spare < ALL - 1 && all[spare].fd >= 0)
					spare++;
				all[spare].fd = accept(all[i].fd, NULL, NULL);
				continue;
			}
			ssize_t n = read(all[i].fd, in, sizeof in);
			if (n <= 0) {
				close(all[i].fd);
				all[i].fd = -1;
				continue;
			}
			switch (in[n - 1]) { // a client waits for its answer
			case 'l':
				all[SECOND].fd = bound(SOCK_STREAM, port + 1);
				break;
			case 'c':
				close(all[SECOND].fd);
				all[SECOND].fd = -1;
				break;
			case 'd':
				send(all[i].fd, zeros, sizeof zeros, 0);
				break;
			case '?':
				break;
			default:
				continue;
			}
			send(all[i].fd, argv[2], 1, 0);
		}
	}
}
