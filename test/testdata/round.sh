# round.sh runs ordinary programs with their default settings in /srv/w, as the user nobody.
#
#	initdb   creates the database
#	database starts PostgreSQL and pgbench, on any node
#	start    starts the others, and those of /srv/jobs. Each does some work, and then sleeps for $PAUSE seconds
#	ready    prints "all work" once they do
#	list     lists the processes and the shared memory that last until "finish"
#	finish   tells them to write their results to *.out and to exit
#	results  prints the results and the errors
set -e
cd /srv/w
export HOME=$PWD SHELL=/bin/sh PAUSE=${PAUSE:-0.1} PGHOST=/tmp PGDATABASE=postgres
PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -1):/usr/sbin:$PATH
if [ "$(id -u)" = 0 ]; then exec setpriv --reuid=65534 --regid=65534 --clear-groups sh "$0" "$@"; fi

start_terminals() {
	mkdir build
	echo 'int main(void) { return 0; }' >build/main.c
	printf 'all: a b\na b:\n\t@until test -e ../go; do cc -o $@ main.c && ./$@ || exit; sleep $$PAUSE; sleep $$PAUSE; done\n' \
		>build/Makefile
	tmux new -d -s edit 'vim vim.out'
	tmux send -t edit 'itext'
	tmux new -d -s build 'make -C build -j; echo $? >build.out'
}

# Node.js asks nginx, which asks the Go server. Python keeps one connection to the server, and checks the clocks.
# Node.js pauses too briefly to close its connection. It would otherwise be a job of its own, and its connect timeout
# is shorter than the pause of the servers on emulated machines.
start_web() {
	job server /srv/goserver
	until curl -sf 127.0.0.1:8080 >/dev/null; do sleep "$PAUSE"; done
	cat >nginx.conf <<'END'
pid nginx.pid; error_log nginx.log; worker_processes 2; events {}
http {
	access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
	server { listen 8081; location / { proxy_pass http://127.0.0.1:8080; } }
}
END
	job nginx nginx -p . -e nginx.log -c nginx.conf
	until curl -sf 127.0.0.1:8081 >/dev/null; do sleep "$PAUSE"; done
	cat >client.mjs <<'END'
import fs from "fs/promises";
const servers = new Set();
while (!(await fs.stat("go").catch(() => false))) {
  const reply = await fetch("http://127.0.0.1:8081/");
  const text = await reply.text();
  if (!reply.ok) throw new Error(text);
  servers.add(text.split(" ")[0]);
  await fs.writeFile("node.ready", "");
  await new Promise((done) => setTimeout(done, 1000 * Math.min(process.env.PAUSE, 1)));
}
console.log(servers.size, "server");
END
	job node node client.mjs
	job clocks /usr/bin/python3 -c 'import http.client, os, time
c, answers, last = http.client.HTTPConnection("127.0.0.1", 8080), set(), 0
while not os.path.exists("go"):
    c.request("GET", "/"); answers.add(c.getresponse().read()); open("clocks.ready", "w").close()
    now = time.monotonic(); assert now > last and time.time() > 1e9; last = now; time.sleep(float(os.environ["PAUSE"]))
print(len(answers), "connection")'
}

# Only the user postgres may write to Debian's directory for the socket.
start_postgres() { pg_ctl -s -D db -l db.log -o "-k /tmp $*" start </dev/null; }

create_database() {
	initdb -N db >/dev/null
	start_postgres -h "''"
	pgbench -iq 2>/dev/null
	pg_ctl -s -D db stop
	rm db.log # "finish" would take the shutdown for an error
}

start_database() {
	start_postgres
	setsid -f pgbench -h localhost -c 2 -R "$(awk "BEGIN { print 2 / $PAUSE }")" -T 30000 </dev/null >pgbench.out 2>&1
}

transactions() { psql -Atc 'select count(*) from pgbench_history'; }

case $1 in
initdb)
	create_database
	;;
database)
	start_database
	;;
start)
	. /srv/jobs
	start_terminals
	job java java -cp /srv Count
	start_web
	job onnode nohup ssi onnode 3 sh -c ': >onnode.ready; until test -e go; do sleep $PAUSE; done; echo right'
	;;
ready)
	state="$(echo *.ready), $(pgrep -c -r T -u 65534) stopped" || true
	if [ "$state" != "clocks.ready java.ready node.ready onnode.ready pool.ready, 1 stopped" ]; then
		echo "only $state" $(grep -H . *.out) >&2
		exit 1
	fi
	before=$(transactions)
	until [ "$(transactions)" -gt "$before" ]; do sleep "$PAUSE"; done
	echo all work
	;;
list)
	grep -H . java.out nginx.log node.out server.out || true # why one has ended
	ps -u 65534 -o pid=,sid=,pgid=,comm= | grep -E ' (tmux.*|bash|make|xz|awk|python3|sort|vim|java|goserver|nginx|node.*|pgbench)$'
	pgrep -u 65534 -f 'bin/postgres|checkpointer|walwriter|nobody postgres'
	pgrep -u 65534 -f '^sh -c : >onnode.ready' -o
	ls /dev/shm
	ipcs -m | cut -c-50
	;;
finish)
	touch go
	tmux send -t edit ' more' Escape :wq Enter
	pkill -ALRM -x pgbench # ends its time
	until grep -q '^tps' pgbench.out; do sleep "$PAUSE"; done
	{
		grep -qx "number of transactions actually processed: $(transactions)" pgbench.out && echo counted
		psql -Atc 'select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)'
		grep -hEi 'error|fatal|warning|abort' db.log pgbench.out || true
		pg_ctl -s -D db stop
		ls /dev/shm
		ipcs -m | grep nobody || true
	} >db.out 2>&1
	;;
results)
	echo $(cat build.out clocks.out db.out java.out nginx.out nginx.log node.out onnode.out server.out vim.out)
	;;
esac
