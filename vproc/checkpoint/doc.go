// Package checkpoint has the file format for the image of a job, and the client that saves and restarts one.
//
// rexecd restores an image with the rights of root, but the job's owner keeps the file. The image is therefore sealed:
// encrypted and authenticated with a key that only the cluster's daemons have. See decision 0110.
//
//	seal.go       the file format
//	manifest.go   what precedes the images of the processes (package image)
//	client.go     the protocol between the commands and rexecd
//
// Restart has one goroutine that sends the image, and waits for it. There are no locks. A sealed record has at most
// maxRecord bytes.
//
// The package must never return a byte of an image before it has been authenticated.
package checkpoint
