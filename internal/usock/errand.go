package usock

// ForErrand is the first of three bytes on a connection to the role rexecd. Errands follow, each with a socket
// and perhaps a file, and each after the answer to the last. The rexecd of e6d5524d closes the connection after one.
const ForErrand = 'E'

// The answers to an Errand, which differ in their length.
const (
	ErrandDone   = "\x00"
	ErrandFailed = "\x00\x00"
)

// Errand asks the surrogate of a process to connect a socket, or to listen: no other process can have that PID, which
// the peer is to learn. The socket must not block.
type Errand struct {
	PID     int32
	Backlog int32 // to listen
	// The abstract address to connect to, as in struct sockaddr_un, unless a file comes with it.
	Size    uint8
	Address [110]byte
}
