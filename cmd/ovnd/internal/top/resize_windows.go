package top

import "os"

// notifyResize does nothing: Windows has no such signal, and the next reading fits the table.
func notifyResize(chan<- os.Signal) {}
