package main

import (
	"context"
	"errors"
	"time"

	"github.com/segmentio/kafka-go"
)

// kafkaGo uses segmentio/kafka-go for records and group members, and franz-go for administration.
// Its producer is not idempotent.
type kafkaGo struct{ franz }

func newKafkaGo(r run) client { return kafkaGo{newFranz(r).(franz)} }

type kafkaGoProducer struct{ *kafka.Writer }

func (k kafkaGo) newProducer(codec string) producer {
	if k.scenario == "one-down" {
		// Its retries would store some records twice, in Kafka too.
		return k.franz.newProducer(codec)
	}
	writer := &kafka.Writer{Addr: kafka.TCP(k.brokers...), RequiredAcks: kafka.RequireAll, MaxAttempts: 90,
		BatchTimeout: 100 * time.Millisecond, Transport: &kafka.Transport{MetadataTTL: time.Second},
		Balancer: kafka.BalancerFunc(func(m kafka.Message, _ ...int) int { return m.Partition })}
	check(writer.Compression.UnmarshalText([]byte(codec)))
	writer.Completion = func(messages []kafka.Message, _ error) {
		for _, m := range messages {
			*m.WriterData.(*int64) = m.Offset
		}
	}
	return kafkaGoProducer{writer}
}

func (p kafkaGoProducer) send(topic string, records ...record) (int64, error) {
	var all []kafka.Message
	offsets := make([]int64, len(records))
	for i, r := range records {
		all = append(all, kafka.Message{Topic: topic, Partition: int(r.partition), Key: r.key, Value: r.value, Time: r.time,
			Headers: []kafka.Header{{Key: "h", Value: []byte(r.header)}}, WriterData: &offsets[i]})
	}
	// The writer gives up on a topic that its cached metadata lacks.
	var err error
	must(eventually(false, func() (any, error) {
		err = p.WriteMessages(context.Background(), all...)
		return err == kafka.UnknownTopicOrPartition, nil
	})())
	if failures, ok := errors.AsType[kafka.WriteErrors](err); ok {
		err = errors.Join(failures...)
	}
	return offsets[len(offsets)-1], err
}

func (p kafkaGoProducer) close() { check(p.Close()) }

func (k kafkaGo) read(topic string, last int64, fetchBytes int32) (records []record, err error) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: k.brokers, Topic: topic, MaxBytes: int(fetchBytes), MaxWait: time.Second})
	defer reader.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for len(records) == 0 || records[len(records)-1].offset < last {
		m, err := reader.ReadMessage(ctx)
		if err != nil {
			return nil, err
		}
		records = append(records, record{offset: m.Offset, key: m.Key, value: m.Value, header: string(m.Headers[0].Value), time: m.Time})
	}
	return records, nil
}

func (k kafkaGo) offsetAt(topic string, at time.Time) (any, error) {
	leader, err := kafka.DialLeader(context.Background(), "tcp", k.brokers[0], topic, 0)
	if err != nil {
		return nil, err
	}
	defer leader.Close()
	return leader.ReadOffset(at)
}

func (k kafkaGo) protocols() []string { return []string{"classic"} }

func (k kafkaGo) join(id, topic, _ string, m *member) func() {
	group := must(kafka.NewConsumerGroup(kafka.ConsumerGroupConfig{ID: id, Brokers: k.brokers, Topics: []string{topic},
		HeartbeatInterval: 500 * time.Millisecond, JoinGroupBackoff: time.Second}))
	consume := func(ctx context.Context, generation *kafka.Generation, own kafka.PartitionAssignment) {
		m.own([]int32{int32(own.ID)}, true)
		defer m.own([]int32{int32(own.ID)}, false)
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: k.brokers, Topic: topic, Partition: own.ID, MaxWait: time.Second})
		defer reader.Close()
		check(reader.SetOffset(own.Offset))
		for {
			message, err := reader.ReadMessage(ctx)
			if err != nil || generation.CommitOffsets(map[string]map[int]int64{topic: {own.ID: message.Offset + 1}}) != nil {
				return
			}
			m.saw(int32(own.ID), message.Offset)
		}
	}
	go func() {
		for {
			generation, err := group.Next(context.Background())
			if errors.Is(err, kafka.ErrGroupClosed) {
				return
			} else if err != nil {
				continue
			}
			for _, own := range generation.Assignments[topic] {
				generation.Start(func(ctx context.Context) { consume(ctx, generation, own) })
			}
		}
	}()
	return func() { check(group.Close()) }
}

// emptiedBatches reads a log in which consecutive batches of an idempotent producer have lost their records.
func emptiedBatches(r run) {
	writer, reader := newFranz(r), newKafkaGo(r)
	name := topic(r, writer, "t", 1, "cleanup.policy=compact", "segment.ms=60000", "min.cleanable.dirty.ratio=0")
	p := writer.newProducer("none")
	defer p.close()
	for _, key := range []byte("kaaaaa") {
		must(p.send(name, record{key: []byte{key}, value: []byte("v"), time: epoch}))
	}
	last := must(p.send(name, record{key: []byte("end"), value: []byte("v"), time: epoch.Add(9 * time.Minute)}))
	r.step("is cleaned", eventually(3, func() (any, error) {
		records, err := reader.read(name, last, large)
		return len(records), err
	}))
	r.step("records", func() (any, error) { return show(reader.read(name, last, large)) })
}
