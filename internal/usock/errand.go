package usock

// ForErrand is the first of three bytes on a connection to the role rexecd. An Errand follows, with a socket and
// perhaps a file; a byte comes back if it is done.
const ForErrand = 'E'

// Errand asks the surrogate of a process to connect a socket, or to listen: no other process can have that PID, which
// the peer is to learn. The socket must not block.
type Errand struct {
	PID     int32
	Backlog int32 // to listen
	// The abstract address to connect to, as in struct sockaddr_un, unless a file comes with it.
	Size    uint8
	Address [110]byte
}
