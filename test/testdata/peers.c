// "peers serve" and "peers use" are the two ends of every kind of IPC, for machines without Python. The server runs
// until it is asked to exit.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <mqueue.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/msg.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

enum { KEY = 4711 };
static const struct sockaddr_un names[] = {{AF_UNIX, "/srv/peers.sock"}, {AF_UNIX, "\0peers"}};
static struct { long type; char text[8]; } message = {1, "msg"};

static void nothing(int signal) {}
static void say(int failed, const char *text) { puts(failed ? strerrorname_np(errno) : text); }

static int serve(void) {
	int set = semget(KEY, 1, IPC_CREAT | 0600), listeners[2];
	mqd_t queue = mq_open("/peers", O_CREAT | O_RDWR, 0600, &(struct mq_attr){0, 2, 8});
	semctl(set, 0, SETVAL, 1);
	for (int i = 0; i < 2; i++) {
		listeners[i] = socket(AF_UNIX, SOCK_STREAM, 0);
		if (bind(listeners[i], (void *)&names[i], sizeof *names) || listen(listeners[i], 1))
			return say(1, 0), 1;
	}
	puts("serves");
	msgsnd(msgget(KEY, IPC_CREAT | 0600), &message, 8, 0);
	mq_send(queue, "mq", 3, 0);
	for (int i = 0; i < 2; i++) {
		int peer = accept(listeners[i], 0, 0);
		write(peer, i ? "abstract" : "path", i ? 9 : 5);
		close(peer);
	}
	return 0;
}

static int use(void) {
	char text[16];
	int set = semget(KEY, 0, 0);
	if (fork() == 0) // it ends with the semaphore taken, and waits for it once more until it has a signal
		_exit((sigaction(SIGALRM, &(struct sigaction){.sa_handler = nothing}, 0), semop(set, &(struct sembuf){0, -1, SEM_UNDO}, 1),
		       ualarm(500000, 500000), say(semop(set, &(struct sembuf){0, -1}, 1), "taken twice"), 0));
	wait(0);
	say(semop(set, &(struct sembuf){0, -1}, 1), "undone");
	memset(&message, 0, sizeof message);
	say(msgrcv(msgget(KEY, IPC_CREAT | 0600), &message, 8, 0, 0) < 0, message.text);
	say(mq_receive(mq_open("/peers", O_RDONLY), text, sizeof text, 0) < 0, text);
	for (int i = 0; i < 2; i++) {
		int s = socket(AF_UNIX, SOCK_STREAM, 0);
		for (int try = 0; connect(s, (void *)&names[i], sizeof *names) && try < 100; try++) // listen does not wait for a slow node
			usleep(100000);
		say(read(s, text, sizeof text) <= 0, text);
	}
	return 0;
}

int main(int argc, char **argv) {
	setvbuf(stdout, 0, _IOLBF, 0);
	return strcmp(argv[1], "serve") ? use() : serve();
}
