# programs.sh starts ordinary programs with their default settings in the current directory. They work until the file
# "go" exists, and then write their results to *.out.
set -e
export HOME=$PWD SHELL=/bin/sh
job() { name=$1; shift; setsid -f "$@" </dev/null >$name.out 2>&1; }

echo 'int main(void) { return 0; }' >main.c
printf 'all: a b\na b:\n\t@until test -e go; do cc -o $@.bin main.c && ./$@.bin || exit; sleep 0.3; done\n' >Makefile
tmux new -d -s edit 'vim vim.out'
tmux send -t edit 'itext'
tmux new -d -s build 'make -j2; echo $? >make.out'

cat >Count.java <<'END'
import java.nio.file.*;
import java.util.*;

public class Count {
    public static void main(String[] args) throws Exception {
        Files.writeString(Path.of("java.ready"), "");
        long last = System.nanoTime();
        while (!Files.exists(Path.of("go"))) {
            var list = new ArrayList<Integer>();
            for (int i = 0; i < 10000; i++) list.add(i);
            if (list.parallelStream().mapToLong(i -> i).sum() != 49995000) throw new Error("wrong sum");
            long now = System.nanoTime();
            if (now < last) throw new Error("time went back");
            last = now;
            Thread.sleep(100);
        }
        System.out.println("right");
    }
}
END
job java java Count.java

cat >nginx.conf <<END
pid nginx.pid; error_log nginx.log; worker_processes 2; events {}
http {
	access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
	server { listen 8081; location / { proxy_pass http://127.0.0.1:8082; } }
}
END
echo hello >hello
job backend sh -c 'exec /usr/bin/python3 -m http.server -b 127.0.0.1 8082 >/dev/null 2>&1'
until curl -sf 127.0.0.1:8082/hello >/dev/null; do sleep 0.1; done
job nginx /usr/sbin/nginx -p . -e nginx.log -c nginx.conf
until curl -sf 127.0.0.1:8081/hello >/dev/null; do sleep 0.1; done

cat >client.mjs <<'END'
import fs from "fs";
while (!fs.existsSync("go")) {
  const text = await (await fetch("http://127.0.0.1:8081/hello")).text();
  if (text != "hello\n") throw new Error(text);
  fs.writeFileSync("node.ready", "");
  await new Promise((done) => setTimeout(done, 100));
}
console.log("right");
END
job node node client.mjs

job onnode nohup onnode 3 sh -c ': >onnode.ready; until test -e go; do sleep 0.1; done; echo right'
