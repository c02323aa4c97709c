package main

import (
	"time"
)

// A timeout that no transaction of a scenario reaches.
const unhurried = 10 * time.Minute

// The timestamp with which ListOffsets asks for the end.
var latest = time.UnixMilli(-1)

// transactor is a transactional producer. Sending begins a transaction.
type transactor interface {
	producer
	end(commit bool) error
}

// write sends one record to partition 0, with a timestamp that many seconds after the epoch.
func write(p producer, topic, value string, second int) (int64, error) {
	return p.send(topic, record{key: []byte("k"), value: []byte(value), time: epoch.Add(time.Duration(second) * time.Second)})
}

// transact writes the value to each topic, ends the transaction, and returns the offsets.
func transact(t transactor, commit bool, value string, topics ...string) call {
	return func() (any, error) {
		var offsets []int64
		for _, topic := range topics {
			offset, err := write(t, topic, value, 0)
			if err != nil {
				return nil, err
			}
			offsets = append(offsets, offset)
		}
		return offsets, t.end(commit)
	}
}

func endOffset(c client, topic string) call {
	return func() (any, error) { return c.offsetAt(topic, latest) }
}

func transactions(r run, c client) {
	committed := c.readCommitted()
	left, right := topic(r, c, "left", 1), topic(r, c, "right", 1)
	t := must(c.newTransactor(left, unhurried))
	r.step("commit", transact(t, true, "a", left, right))
	r.step("abort", transact(t, false, "b", left, right))
	r.step("commit after an abort", transact(t, true, "c", left, right))
	r.step("read_committed", func() (any, error) { return show(committed.read(left, 4, large)) })
	r.step("read_committed, one batch per fetch", func() (any, error) { return show(committed.read(right, 4, 1)) })

	must(write(t, left, "open", 5))
	must(sendOnce(c, "none", left, numbered(1, 1)...))
	r.step("read_uncommitted", func() (any, error) { return show(c.read(left, 7, large)) })
	r.step("read_uncommitted end while open", endOffset(c, left))
	r.step("read_committed end while open", endOffset(committed, left))

	next := must(c.newTransactor(left, unhurried))
	r.refused("fenced commit", func() (any, error) { return "ok", t.end(true) })
	r.step("the successor commits", transact(next, true, "d", left))
	r.step("records after fencing", func() (any, error) { return show(committed.read(left, 9, large)) })

	timed := topic(r, c, "timed", 1)
	must(sendOnce(c, "none", timed, numbered(1, 1)...))
	must(write(next, timed, "open", 5))
	for level, reader := range map[string]client{"read_committed": committed, "read_uncommitted": c} {
		r.step(level+" offset by time while open", func() (any, error) { return reader.offsetAt(timed, epoch.Add(time.Second)) })
	}
	check(next.end(false))
	next.close()

	r.refused("a timeout above 15 minutes", func() (any, error) {
		_, err := c.newTransactor(r.name("patient"), 16*time.Minute)
		return "ok", err
	})
	expired := topic(r, c, "expired", 1)
	slow := must(c.newTransactor(expired, 5*time.Second))
	must(write(slow, expired, "late", 0))
	r.step("the broker aborts after the timeout", eventually(2, endOffset(committed, expired)))
	r.refused("commit after the timeout", func() (any, error) { return "ok", slow.end(true) })
}

func transactionOffsets(r run, c client) {
	for _, protocol := range c.protocols() {
		input, output := topic(r, c, protocol, 1), topic(r, c, protocol+"-out", 1)
		must(sendOnce(c, "none", input, numbered(1, 3)...))
		c.offsetSteps(protocol, input, output)
	}
}
