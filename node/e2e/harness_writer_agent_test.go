package e2e

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// rowFormat makes a row of rowSize bytes from a task's ID.
const (
	rowFormat = "%-31s\n"
	rowSize   = 32
)

// rowInterval is the time between two rows.
const rowInterval = 100 * time.Millisecond

// writerMain behaves like a database. It reads once where its slot's file in /data ends, and adds rows from there, so
// two writers overwrite each other's rows. Its book is /book/log: a line for its start, its end, each SIGTERM, and
// each row that it acknowledges. After SIGTERM it goes on for stopTime, and then for as long as /book/hold exists.
func writerMain(stopTime string) {
	must := func(err error) {
		if err != nil {
			fatal(err)
		}
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	slowness, err := time.ParseDuration(stopTime)
	must(err)
	id, slot := os.Getenv("OVND_TASK_ID"), os.Getenv("WRITER_FILE")
	book, err := os.OpenFile("/book/log", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666)
	must(err)
	note := func(event string, row int64) {
		_, err := fmt.Fprintln(book, event, id, slot, row)
		must(err)
	}
	data, err := os.OpenFile("/data/"+slot, os.O_RDWR|os.O_CREATE, 0o666)
	must(err)
	if unix.Flock(int(data.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		note("overlap", 0)
	}
	info, err := data.Stat()
	must(err)
	note("start", 0)
	var stopAt time.Time
	for row := info.Size() / rowSize; ; row++ {
		_, err := data.WriteAt(fmt.Appendf(nil, rowFormat, id), row*rowSize)
		must(err)
		note("ack", row)
		select {
		case <-stop:
			note("signal", row)
			if stopAt.IsZero() {
				stopAt = time.Now().Add(slowness)
			}
		case <-time.After(rowInterval):
		}
		if !stopAt.IsZero() && time.Now().After(stopAt) {
			if _, err := os.Stat("/book/hold"); err != nil {
				note("end", row)
				os.Exit(0)
			}
		}
	}
}
