package ipc_test

// withGuest starts a shell as $P on node 2, which has the disk. `run` executes a command in that shell and prints its
// output.
const withGuest = `to() { ssi migrate $1 $P >/dev/null; }; run() { echo "$1" >&3; line; }
guest() { hold "$@" bash -c 'echo held; while read -r l; do echo $(eval "$l" 2>&1 </dev/null); done' >/dev/null; }
there sh -c 'echo abcdefgh >/dev/vdb'; guest ssi onnode 2
`

// contextScripts check which node's /dev a process sees.
var contextScripts = []deviceScript{
	{"context", withGuest + `cat /proc/$P/context; to 1; run 'cat /proc/self/where'
run 'head -c 3 /dev/vdb; echo; ls /dev | grep -x "vdb\|null"; cat /proc/self/context; ssi onnode 2 cat /proc/$$/context'
run 'for d in /dev/vdb /cluster/node1/dev/vdb; do test -e $d; echo $?; done'
run 'for how in "onnode 1" localview; do ssi $how test -e /dev/vdb; echo $?; done'
there mknod /dev/log3 c 1 11; mknod /dev/log4 c 1 11
run 'ls /dev/log{3,4} /cluster/node1/dev/log{3,4} 2>/dev/null'; there rm /dev/log3; rm /dev/log4
run 'touch /dev/new' | grep -o 'not permitted'
to 2; run 'stat -c %F /dev/vdb; cat /proc/self/context'; end; soon unused`,
		`2 1 abc null vdb 2 2 0 1 1 1 /cluster/node1/dev/log4 /dev/log3 not permitted block special file 2`},
	{"local", withGuest + `to 1; same='stat -Lc %d:%i /dev/{null,zero,full,random,urandom,tty,pts,shm,mqueue,fuse}'
[ "$(run "$same")" = "$(echo $(eval $same 2>&1))" ] && echo same
run 'echo a >/dev/stdout; cat <(echo b); echo c | cat /dev/stdin; script -qc tty /dev/null | tr -d 0-9\\r'
run 'echo shared >/dev/shm/guest; q=$(ipcmk -Q -p 600 | tr -dc 0-9); ssi onnode 2 ipcrm -q $q; echo $?'; there cat /dev/shm/guest; rm /dev/shm/guest
r=$(role 1 iod); kill -STOP $r; run 'head -c 1 /dev/zero >/dev/null && echo awake'; kill -CONT $r
slay 1 iod; run 'head -c 2 /dev/vdb; echo >/dev/null; ls -d /dev/pts/ptmx'; end; soon unused`,
		`same a b c /dev/pts/ 0 shared awake ab/dev/pts/ptmx`},
	{"mounts", withGuest + `to 1; mkdir $W/a $W/b; mount -t tmpfs a $W/a; echo later >$W/a/f; run "cat $W/a/f"
run "mount -t tmpfs b $W/b; echo guest >$W/b/f" >/dev/null; cat $W/b/f; umount $W/a $W/b; run "grep -c $W /proc/self/mounts"
mount --rbind /dev $W/a; umount -R $W/a; test -e /dev/pts/ptmx && grep -c fuse.ssi-dev /proc/self/mounts
run 'unshare -m sh -c "cat /proc/self/context; ssi migrate 2 \$\$"'; end`,
		`later guest 0 1 2 migrate: .* has a private mount namespace .*`},
}

// contextsOnward needs a third node.
var contextsOnward = deviceScript{"onward", withGuest + `for n in 3 1 3; do to $n; run 'head -c 2 /dev/vdb; cat /proc/self/{where,context}'; done
run 'ssi onnode 2 stat -c %F /dev/vdb'; end
guest; to 2; run 'test -e /dev/vdb; echo $?; cat /proc/self/context'
run 'bash -c "ssi migrate 3 \$\$ >/dev/null; cat /proc/self/{where,context}" 4<&- 9>&-'
to 1; run 'cat /proc/self/context; grep -c fuse.ssi-dev /proc/self/mounts'; end
cp /etc/ssi/ssi.toml $W; printf '[devices]\ncontext = "current"\n' >>/etc/ssi/ssi.toml
guest; to 2; run 'head -c 2 /dev/vdb; cat /proc/self/context'; end; cp $W/ssi.toml /etc/ssi; soon unused`,
	`ab3 2 ab1 2 ab3 2 block special file 1 1 3 1 1 1 ab2`}
