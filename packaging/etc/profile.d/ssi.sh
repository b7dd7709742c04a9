# On a node of an ssi cluster, systemctl and journalctl tell of services where they run.
if [ -S /run/ssi/systemctl ]; then
	# `systemctl status UNIT` ends with lines of the journal, which that node has. Otherwise the systemctl of root
	# reaches other nodes by itself; that of other users asks the system bus, and gets a way to those of the others here.
	systemctl() {
		if [ $# = 2 ] && [ "$1" = status ] && _ssi_node=$(/sbin/ssi relay where "$2") && [ -n "$_ssi_node" ]; then
			(cd / && exec /sbin/ssi onnode "$_ssi_node" systemctl "$@")
		elif [ -w /run/ssi/systemctl ]; then
			command systemctl "$@"
		else
			DBUS_SYSTEM_BUS_ADDRESS=unixexec:path=/sbin/ssi,argv1=relay,argv2=bus command systemctl "$@"
		fi
	}
	journalctl() { /sbin/ssi journalctl "$@"; }
fi
