package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"
)

// saramaClient uses sarama with the newest protocol version that it knows.
type saramaClient struct {
	run
	client    sarama.Client
	admin     sarama.ClusterAdmin
	isolation sarama.IsolationLevel
}

func saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Admin.Timeout = timeout
	config.Metadata.AllowAutoTopicCreation = false
	config.Metadata.Retry.Max = 40
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Flush.Frequency = 100 * time.Millisecond
	config.Producer.Retry.Max = 120
	config.Producer.Retry.Backoff = 500 * time.Millisecond
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	config.Consumer.Group.Session.Timeout = timeout
	return config
}

func newSarama(r run) client {
	client := must(sarama.NewClient(r.brokers, saramaConfig()))
	return saramaClient{r, client, must(sarama.NewClusterAdminFromClient(client)), sarama.ReadUncommitted}
}

func (s saramaClient) createTopic(topic string, partitions int32, configs map[string]string) error {
	detail := &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 3, ConfigEntries: map[string]*string{}}
	for key, value := range configs {
		detail.ConfigEntries[key] = &value
	}
	return s.admin.CreateTopic(topic, detail, false)
}

func (s saramaClient) deleteTopic(topic string) error { return s.admin.DeleteTopic(topic) }

func (s saramaClient) shape(topic string) (replicas []int, err error) {
	topics, err := s.admin.DescribeTopics([]string{topic})
	if err != nil {
		return nil, err
	}
	for _, partition := range topics[0].Partitions {
		replicas = append(replicas, len(partition.Replicas))
	}
	return replicas, nil
}

func (s saramaClient) countBrokers() (any, error) {
	err := s.client.RefreshMetadata()
	return len(s.client.Brokers()), err
}

func (s saramaClient) adminSteps(topic string) {
	overrides := func() (any, error) {
		entries, err := s.admin.DescribeConfig(sarama.ConfigResource{Type: sarama.TopicResource, Name: topic})
		var found []string
		for _, entry := range entries {
			if entry.Source == sarama.SourceTopic {
				found = append(found, entry.Name+"="+entry.Value)
			}
		}
		slices.Sort(found)
		return found, err
	}
	size := "5000000"
	s.step("alter configs", func() (any, error) {
		return "ok", s.admin.AlterConfig(sarama.TopicResource, topic, map[string]*string{"retention.bytes": &size}, false)
	})
	s.step("alter configs incrementally", func() (any, error) {
		set := map[string]sarama.IncrementalAlterConfigsEntry{"segment.bytes": {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &size}}
		return "ok", s.admin.IncrementalAlterConfig(sarama.TopicResource, topic, set, false)
	})
	s.step("describe configs", eventually([]string{"retention.bytes=" + size, "segment.bytes=" + size}, overrides))
	s.step("list topics", func() (any, error) {
		topics, err := s.admin.ListTopics()
		return fmt.Sprint(topics[topic].NumPartitions, topics[topic].ReplicationFactor), err
	})
	s.step("describe log dirs", func() (any, error) {
		brokers, err := s.admin.DescribeLogDirs([]int32{1, 2, 3})
		replicas := 0
		for _, dirs := range brokers {
			for _, t := range dirs[0].Topics {
				if t.Topic == topic {
					replicas += len(t.Partitions)
				}
			}
		}
		return replicas, err
	})
	s.step("delete records", func() (any, error) {
		if err := s.admin.DeleteRecords(topic, map[int32]int64{0: 4}); err != nil {
			return nil, err
		}
		return s.client.GetOffset(topic, 0, sarama.OffsetOldest)
	})
	s.step("list reassignments", func() (any, error) {
		moves, err := s.admin.ListPartitionReassignments(topic, []int32{0})
		return len(moves), err
	})
	s.step("create partitions", func() (any, error) { return "ok", s.admin.CreatePartitions(topic, 3, nil, false) })
}

type saramaProducer struct{ sarama.SyncProducer }

func (s saramaClient) newProducer(codec string) producer {
	config := saramaConfig()
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	return saramaProducer{must(sarama.NewSyncProducer(s.brokers, config))}
}

func (p saramaProducer) send(topic string, records ...record) (int64, error) {
	var all []*sarama.ProducerMessage
	for _, r := range records {
		all = append(all, &sarama.ProducerMessage{Topic: topic, Partition: r.partition, Key: sarama.ByteEncoder(r.key),
			Value: sarama.ByteEncoder(r.value), Timestamp: r.time, Headers: []sarama.RecordHeader{{Key: []byte("h"), Value: []byte(r.header)}}})
	}
	err := p.SendMessages(all)
	if failures, ok := errors.AsType[sarama.ProducerErrors](err); ok {
		err = failures[0].Err
	}
	return all[len(all)-1].Offset, err
}

func (p saramaProducer) close() { check(p.Close()) }

func (s saramaClient) read(topic string, last int64, fetchBytes int32) (records []record, err error) {
	config := saramaConfig()
	config.Consumer.Fetch.Default = fetchBytes
	config.Consumer.IsolationLevel = s.isolation
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	config.Consumer.Return.Errors = true
	consumer := must(sarama.NewConsumer(s.brokers, config))
	defer consumer.Close()
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	if err != nil {
		return nil, err
	}
	defer partition.Close()
	deadline := time.After(timeout)
	for len(records) == 0 || records[len(records)-1].offset < last {
		select {
		case m := <-partition.Messages():
			records = append(records, record{m.Partition, m.Offset, m.Key, m.Value, string(m.Headers[0].Value), m.Timestamp})
		case err := <-partition.Errors():
			return nil, err
		case <-deadline:
			return nil, fmt.Errorf("stuck after %d records", len(records))
		}
	}
	return records, nil
}

func (s saramaClient) offsetAt(topic string, at time.Time) (any, error) {
	if s.isolation == sarama.ReadCommitted {
		return s.committedOffsetAt(topic, at)
	}
	return s.client.GetOffset(topic, 0, at.UnixMilli())
}

func (saramaClient) protocols() []string { return []string{"classic"} }

type saramaMember struct {
	*member
	topic string
}

func (m saramaMember) Setup(session sarama.ConsumerGroupSession) error {
	m.own(session.Claims()[m.topic], true)
	return nil
}

func (m saramaMember) Cleanup(session sarama.ConsumerGroupSession) error {
	m.own(session.Claims()[m.topic], false)
	return nil
}

func (m saramaMember) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		m.saw(message.Partition, message.Offset)
		session.MarkMessage(message, "")
	}
	return nil
}

func (s saramaClient) join(group, topic, _ string, m *member) func() {
	consumer := must(sarama.NewConsumerGroup(s.brokers, group, saramaConfig()))
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		// Consume returns at every rebalance.
		for ctx.Err() == nil {
			if consumer.Consume(ctx, []string{topic}, saramaMember{m, topic}) != nil {
				time.Sleep(time.Second)
			}
		}
	}()
	return func() {
		cancel()
		check(consumer.Close())
	}
}

func (s saramaClient) committed(group, topic string) (any, error) {
	response, err := s.admin.ListConsumerGroupOffsets(group, nil)
	if err != nil {
		return nil, err
	}
	var sum int64
	for partition := range int32(4) {
		if block := response.GetBlock(topic, partition); block != nil {
			sum += block.Offset
		}
	}
	return sum, nil
}

func (s saramaClient) groupState(group string) (any, error) {
	listed, err := s.admin.ListConsumerGroups()
	if err != nil || listed[group] != "consumer" {
		return "not listed", err
	}
	groups, err := s.admin.DescribeConsumerGroups([]string{group})
	if err != nil {
		return nil, err
	}
	return groups[0].State, nil
}

func (s saramaClient) deleteGroup(group string) error { return s.admin.DeleteConsumerGroup(group) }
