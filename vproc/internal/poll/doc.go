// Package poll checks and waits for conditions of channels, file descriptors and processes, on behalf of remote
// execution and migration. It has no state or locks. Every wait can be canceled, and no goroutine outlives the call
// that started it.
package poll
