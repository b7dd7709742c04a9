# On a node of an ssi cluster, systemctl tells of services where they run. That of root does so by itself; that of other
# users asks the system bus, and gets a way to those of the other nodes here.
if [ -S /run/ssi/systemctl ] && [ ! -w /run/ssi/systemctl ]; then
	systemctl() { DBUS_SYSTEM_BUS_ADDRESS=unixexec:path=/sbin/ssi,argv1=relay,argv2=bus command systemctl "$@"; }
fi

# journalctl -u finds the lines of all nodes.
if [ -S /run/ssi/systemctl ]; then
	journalctl() { /sbin/ssi journalctl "$@"; }
fi
