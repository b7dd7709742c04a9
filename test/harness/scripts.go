package harness

// DialogPrelude defines shell functions for a dialog with a program. run starts it as $P, with its input on
// descriptor 3 and its output on 4. ask sends a line and prints the reply. end prints the remaining output and the
// exit status.
const DialogPrelude = `cd /tmp; D=$(mktemp -d); mkfifo $D/in $D/out
run() { exec 3>&- 4<&-; "$@" <$D/in >$D/out & P=$!; exec 3>$D/in 4<$D/out; }
ask() { echo "$@" >&3; read -r line <&4; echo "$line"; }
end() { exec 3>&-; cat <&4; wait $P; echo "status $?"; }
asleep() { until grep -qs '^Name:.sleep' /proc/$1/status && grep -q '^State:.S' /proc/$1/status; do sleep 0.01; done; }
`

// SharedPrelude extends DialogPrelude for testdata/shared.c, which is $S. on runs it on a node with the object $i, a
// does so in the background, and all waits for the background runs.
const SharedPrelude = DialogPrelude + `S=/srv/shared; on() { n=$1; shift; onnode $n $S $i "$@"; }
a() { on "$@" & A="$A $!"; }; all() { for p in $A; do wait $p || echo failed; done; A=; }
`

// CounterScript appends numbers to an open file and replaces another file, until /run/enough exists. It prints the
// last number.
const CounterScript = `exec 3>>/srv/count; i=0
until [ -e /run/enough ]; do i=$((i+1)); echo $i >&3; echo $i >/srv/new; mv /srv/new /srv/last; sleep 0.01; done; echo $i`

// InstallPackageScript builds and installs a Debian package with the program greet.
const InstallPackageScript = `mkdir -p /tmp/p/DEBIAN /tmp/p/usr/bin &&
printf 'Package: greet\nVersion: 1\nArchitecture: all\nMaintainer: Ann <ann@example.org>\nDescription: greets\n' >/tmp/p/DEBIAN/control &&
printf '#!/bin/sh\necho hello from $(hostname)\n' >/tmp/p/usr/bin/greet && chmod 755 /tmp/p/usr/bin/greet &&
dpkg-deb -b /tmp/p /tmp/greet.deb && dpkg -i /tmp/greet.deb`

// WatchdogScript runs the script in $1. After a timeout it prints the last commands and what each process waits for.
const WatchdogScript = `#!/bin/bash
timeout --foreground -s KILL 100 bash -c 'exec 9>/tmp/trace; BASH_XTRACEFD=9; set -x; . $0' $1 </dev/null >/tmp/said 2>&1
[ $? = 137 ] && { echo "it stalls after:"; tail -5 /tmp/trace; timeout 20 ps -eo pid,ppid,stat,wchan:24,args; } >/tmp/stalls
cat /tmp/said /tmp/stalls 2>/dev/null | sed 's/^/said: /'; rm -f /tmp/said /tmp/stalls
`

// SlowPoll is a prefix for a command that is repeated while a virtual machine needs its CPU.
const SlowPoll = "sleep 5; "

// RootTypeCommand prints the type of the root file system.
const RootTypeCommand = "findmnt -no FSTYPE /"
