package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

type record struct {
	partition  int32
	offset     int64
	key, value []byte
	header     string
	time       time.Time
}

// client is what the scenarios need from a library. Its producers are idempotent if they can be.
type client interface {
	createTopic(topic string, partitions int32, configs map[string]string) error
	deleteTopic(topic string) error
	// shape returns the number of replicas of each partition.
	shape(topic string) ([]int, error)
	countBrokers() (any, error)
	// adminSteps reports the library's other admin calls, on a topic with ten records in partition 0.
	adminSteps(topic string)
	newProducer(codec string) producer
	// read returns partition 0 up to the given offset, with at most about fetchBytes in each response.
	read(topic string, last int64, fetchBytes int32) ([]record, error)
	offsetAt(topic string, at time.Time) (any, error)
	// join runs a group member that commits what it reads, until leave is called.
	join(group, topic, protocol string, m *member) (leave func())
	protocols() []string
	// committed returns the sum of a group's offsets.
	committed(group, topic string) (any, error)
	groupState(group string) (any, error)
	deleteGroup(group string) error
	// readCommitted returns a client whose read and offsetAt see only committed records.
	readCommitted() client
	// newTransactor fences the id's earlier producer. The broker aborts a transaction after the limit.
	newTransactor(id string, limit time.Duration) (transactor, error)
	// offsetSteps reports transactions with offsets. The group has the name of the input, which holds three records.
	offsetSteps(protocol, input, output string)
}

type producer interface {
	// send returns the offset of the last record.
	send(topic string, records ...record) (int64, error)
	close()
}

// member holds what a group member owns and has read.
type member struct {
	lock  sync.Mutex
	owned map[int32]bool
	read  map[string]bool
}

func newMember() *member { return &member{owned: map[int32]bool{}, read: map[string]bool{}} }

func (m *member) own(partitions []int32, owned bool) {
	m.lock.Lock()
	defer m.lock.Unlock()
	for _, partition := range partitions {
		m.owned[partition] = owned
	}
	maps.DeleteFunc(m.owned, func(_ int32, owned bool) bool { return !owned })
}

func (m *member) saw(partition int32, offset int64) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.read[fmt.Sprint(partition, ":", offset)] = true
}

func (m *member) counts() (owned, read int) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return len(m.owned), len(m.read)
}

func (m *member) countRead() (any, error) {
	_, read := m.counts()
	return read, nil
}

func shares(members ...*member) call {
	return func() (any, error) {
		var all []int
		for _, m := range members {
			owned, _ := m.counts()
			all = append(all, owned)
		}
		return all, nil
	}
}

func scenarios(open func(run) client) map[string]func(run) {
	all := map[string]func(run){}
	for name, scenario := range map[string]func(run, client){
		"admin": admin, "compaction": compaction, "groups": groups, "one-down": oneDown,
		"producer": producing, "transaction-offsets": transactionOffsets, "transactions": transactions,
	} {
		all[name] = func(r run) { scenario(r, open(r)) }
	}
	return all
}

// topic creates a topic with three replicas and waits until a broker shows it. Settings are key=value.
func topic(r run, c client, suffix string, partitions int32, settings ...string) string {
	configs := map[string]string{}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		configs[key] = value
	}
	name := r.name(suffix)
	check(c.createTopic(name, partitions, configs))
	must(eventually(slices.Repeat([]int{3}, int(partitions)), func() (any, error) { return c.shape(name) })())
	return name
}

// numbered returns count records for each partition, one second apart.
func numbered(partitions int32, count int) (records []record) {
	for partition := range partitions {
		for i := range count {
			records = append(records, record{partition: partition, key: fmt.Append(nil, "k", i),
				value: fmt.Append(nil, strings.Repeat("v", 10), i), header: fmt.Sprint("é", i),
				time: epoch.Add(time.Duration(i) * time.Second)})
		}
	}
	return records
}

func sendOnce(c client, codec, topic string, records ...record) (int64, error) {
	p := c.newProducer(codec)
	defer p.close()
	return p.send(topic, records...)
}

func show(records []record, err error) (any, error) {
	var shown []string
	for _, r := range records {
		value := string(r.value)
		if r.value == nil {
			value = "null"
		}
		shown = append(shown, fmt.Sprintf("%d:%s=%s,%s@%.0f", r.offset, r.key, value, r.header, r.time.Sub(epoch).Seconds()))
	}
	return shown, err
}

const large = 1 << 20

func producing(r run, c client) {
	for _, codec := range codecs {
		name := topic(r, c, codec, 1)
		r.step(codec+" produce", func() (any, error) { return sendOnce(c, codec, name, numbered(1, 8)...) })
		r.step(codec+" consume", func() (any, error) { return show(c.read(name, 7, large)) })
		r.step(codec+" offset by time", func() (any, error) { return c.offsetAt(name, epoch.Add(4500*time.Millisecond)) })
	}
	one := numbered(1, 1)[0]
	recoded := topic(r, c, "recoded", 1, "compression.type=zstd", "message.timestamp.type=LogAppendTime")
	r.step("recompressed with LogAppendTime", func() (any, error) {
		must(sendOnce(c, "gzip", recoded, one))
		records, err := c.read(recoded, 0, large)
		if err != nil {
			return nil, err
		}
		return fmt.Sprint(string(records[0].value), " ", time.Since(records[0].time).Abs() < 5*time.Minute), nil
	})
	small := topic(r, c, "small", 1, "max.message.bytes=1000")
	r.refused("too large", func() (any, error) {
		return sendOnce(c, "none", small, record{value: make([]byte, 2000), time: epoch})
	})
}

// compaction leaves a batch without records, a thinned batch and a tombstone, as the Java scenario does.
func compaction(r run, c client) {
	topics := map[string]string{}
	for _, codec := range []string{"none", "zstd"} {
		name := topic(r, c, codec, 1, "cleanup.policy=compact", "segment.ms=60000", "min.cleanable.dirty.ratio=0")
		all := numbered(1, 4)
		tombstone := record{key: all[0].key, time: epoch}
		end := record{key: []byte("end"), value: []byte("end"), time: epoch.Add(9 * time.Minute)}
		for _, batch := range [][]record{all, all, {tombstone, all[2]}, {end}} {
			must(sendOnce(c, codec, name, batch...))
		}
		topics[codec] = name
	}
	for codec, name := range topics {
		r.step(codec+" is cleaned", eventually(5, func() (any, error) {
			records, err := c.read(name, 10, large)
			return len(records), err
		}))
		r.step(codec+" records", func() (any, error) { return show(c.read(name, 10, large)) })
		r.step(codec+" one batch per fetch", func() (any, error) { return show(c.read(name, 10, 1)) })
	}
}

func groups(r run, c client) {
	for _, protocol := range c.protocols() {
		name, group := topic(r, c, protocol, 4), r.name(protocol)
		must(sendOnce(c, "none", name, numbered(4, 3)...))
		first, second := newMember(), newMember()
		leaveFirst := c.join(group, name, protocol, first)
		r.step(protocol+" reads", eventually(12, first.countRead))
		r.step(protocol+" commits", eventually(12, func() (any, error) { return c.committed(group, name) }))
		leaveSecond := c.join(group, name, protocol, second)
		r.step(protocol+" two members", eventually([]int{2, 2}, shares(first, second)))
		r.step(protocol+" state", eventually("Stable", func() (any, error) { return c.groupState(group) }))
		must(sendOnce(c, "none", name, numbered(4, 1)...))
		r.step(protocol+" the second continues", eventually(2, second.countRead))
		r.refused(protocol+" delete while active", func() (any, error) { return "ok", c.deleteGroup(group) })
		leaveSecond()
		r.step(protocol+" the second leaves", eventually([]int{4}, shares(first)))
		leaveFirst()
		r.step(protocol+" empty", eventually("Empty", func() (any, error) { return c.groupState(group) }))
		r.step(protocol+" delete", func() (any, error) { return "ok", c.deleteGroup(group) })
	}
}

func admin(r run, c client) {
	name := topic(r, c, "t", 2, "retention.ms=86400000")
	must(sendOnce(c, "none", name, numbered(1, 10)...))
	r.step("brokers", c.countBrokers)
	r.refused("create existing", func() (any, error) { return "ok", c.createTopic(name, 1, nil) })
	r.refused("create with a bad config", func() (any, error) {
		return "ok", c.createTopic(r.name("bad"), 1, map[string]string{"retention.ms": "soon"})
	})
	c.adminSteps(name)
	r.step("delete", func() (any, error) { return "ok", c.deleteTopic(name) })
	r.refused("delete again", func() (any, error) { return "ok", c.deleteTopic(name) })
}

func oneDown(r run, c client) {
	name := topic(r, c, "t", 3)
	p := c.newProducer("none")
	must(p.send(name, numbered(3, 2)...))
	members := map[string]*member{}
	for _, protocol := range c.protocols() {
		members[protocol] = newMember()
		defer c.join(r.name(protocol), name, protocol, members[protocol])()
		r.step(protocol+" reads", eventually(6, members[protocol].countRead))
	}
	r.killBroker()
	r.step("produce", func() (any, error) { return p.send(name, numbered(3, 1)...) })
	r.step("brokers", eventually(2, c.countBrokers))
	for protocol, m := range members {
		r.step(protocol+" reads on", eventually(9, m.countRead))
		r.step(protocol+" commits", eventually(9, func() (any, error) { return c.committed(r.name(protocol), name) }))
		r.step(protocol+" state", eventually("Stable", func() (any, error) { return c.groupState(r.name(protocol)) }))
	}
	r.step("create and produce", func() (any, error) { return p.send(topic(r, c, "new", 3), numbered(3, 1)...) })
}
