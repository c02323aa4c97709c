package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// franz uses franz-go with the newest request versions that it and the broker share.
type franz struct {
	run
	admin *kgo.Client
	// The options with which each client reaches a secured listener.
	login []kgo.Opt
	// 1 stands for read_committed, as in the protocol.
	isolation int8
}

func newFranz(r run) client {
	f := franz{run: r}
	f.admin = f.open()
	return f
}

func (f franz) open(options ...kgo.Opt) *kgo.Client {
	common := []kgo.Opt{kgo.SeedBrokers(f.brokers...), kgo.MetadataMinAge(250 * time.Millisecond), kgo.FetchMaxWait(250 * time.Millisecond)}
	return must(kgo.NewClient(slices.Concat(common, f.login, options)...))
}

// ask sends a request to the broker that it belongs to.
func ask[R kmsg.Response](f franz, request kmsg.Request) (response R, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	answer, err := f.admin.Request(ctx, request)
	if err != nil {
		return response, err
	}
	return answer.(R), nil
}

func (f franz) createTopic(topic string, partitions int32, configs map[string]string) error {
	wanted := kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: partitions, ReplicationFactor: 3}
	for key, value := range configs {
		wanted.Configs = append(wanted.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, wanted)
	response, err := ask[*kmsg.CreateTopicsResponse](f, request)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func (f franz) deleteTopic(topic string) error {
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}
	return kerr.ErrorForCode(must(ask[*kmsg.DeleteTopicsResponse](f, request)).Topics[0].ErrorCode)
}

func (f franz) shape(topic string) (replicas []int, err error) {
	response, err := ask[*kmsg.MetadataResponse](f, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}})
	if err != nil {
		return nil, err
	}
	for _, partition := range response.Topics[0].Partitions {
		replicas = append(replicas, len(partition.Replicas))
	}
	return replicas, kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func (f franz) countBrokers() (any, error) {
	response, err := ask[*kmsg.DescribeClusterResponse](f, kmsg.NewPtrDescribeClusterRequest())
	if err != nil {
		return nil, err
	}
	return len(response.Brokers), kerr.ErrorForCode(response.ErrorCode)
}

func (f franz) adminSteps(topic string) {
	f.step("describe configs", eventually([]string{"retention.ms=86400000"}, func() (any, error) {
		request := kmsg.NewPtrDescribeConfigsRequest()
		request.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic}}
		var overrides []string
		for _, config := range must(ask[*kmsg.DescribeConfigsResponse](f, request)).Resources[0].Configs {
			if config.Source == kmsg.ConfigSourceDynamicTopicConfig {
				overrides = append(overrides, config.Name+"="+*config.Value)
			}
		}
		return overrides, nil
	}))
	f.step("describe producers", func() (any, error) {
		request := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: topic, Partitions: []int32{0}}}}
		response, err := ask[*kmsg.DescribeProducersResponse](f, request)
		if err != nil {
			return nil, err
		}
		var sequences []int32
		for _, producer := range response.Topics[0].Partitions[0].ActiveProducers {
			sequences = append(sequences, producer.LastSequence)
		}
		return sequences, kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
	})
	f.step("describe log dirs", func() (any, error) {
		request := &kmsg.DescribeLogDirsRequest{Topics: []kmsg.DescribeLogDirsRequestTopic{{Topic: topic, Partitions: []int32{0}}}}
		response, err := ask[*kmsg.DescribeLogDirsResponse](f, request)
		if err != nil {
			return nil, err
		}
		var found []string
		for _, dir := range response.Dirs {
			for _, t := range dir.Topics {
				found = append(found, fmt.Sprint(t.Topic, " ", len(t.Partitions)))
			}
		}
		return found, nil
	})
}

type franzProducer struct{ *kgo.Client }

func (f franz) newProducer(codec string) producer {
	compression := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}[codec]
	return franzProducer{f.open(kgo.ProducerBatchCompression(compression), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.UnknownTopicRetries(-1))}
}

func (p franzProducer) send(topic string, records ...record) (int64, error) {
	var all []*kgo.Record
	for _, r := range records {
		all = append(all, &kgo.Record{Topic: topic, Partition: r.partition, Key: r.key, Value: r.value, Timestamp: r.time,
			Headers: []kgo.RecordHeader{{Key: "h", Value: []byte(r.header)}}})
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := p.ProduceSync(ctx, all...).FirstErr()
	return all[len(all)-1].Offset, err
}

func (p franzProducer) close() { p.Close() }

func (f franz) read(topic string, last int64, fetchBytes int32) (records []record, err error) {
	level := []kgo.IsolationLevel{kgo.ReadUncommitted(), kgo.ReadCommitted()}[f.isolation]
	consumer := f.open(kgo.ConsumeTopics(topic), kgo.FetchMaxPartitionBytes(fetchBytes), kgo.FetchIsolationLevel(level))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for len(records) == 0 || records[len(records)-1].offset < last {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		for _, r := range fetches.Records() {
			records = append(records, record{r.Partition, r.Offset, r.Key, r.Value, string(r.Headers[0].Value), r.Timestamp})
		}
	}
	return records, nil
}

func (f franz) offsetAt(topic string, at time.Time) (any, error) {
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Timestamp = at.UnixMilli()
	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel = f.isolation
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}
	found := must(ask[*kmsg.ListOffsetsResponse](f, request)).Topics[0].Partitions[0]
	return found.Offset, kerr.ErrorForCode(found.ErrorCode)
}

func (franz) protocols() []string { return []string{"classic", "consumer"} }

func (f franz) join(group, topic, protocol string, m *member) func() {
	own := func(owned bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) { m.own(partitions[topic], owned) }
	}
	options := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.HeartbeatInterval(500 * time.Millisecond),
		kgo.AutoCommitInterval(500 * time.Millisecond), kgo.GreedyAutoCommit(),
		kgo.OnPartitionsAssigned(own(true)), kgo.OnPartitionsRevoked(own(false)), kgo.OnPartitionsLost(own(false))}
	if protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	consumer := f.open(options...)
	go func() {
		for {
			fetches := consumer.PollFetches(context.Background())
			if fetches.IsClientClosed() {
				return
			}
			fetches.EachRecord(func(r *kgo.Record) { m.saw(r.Partition, r.Offset) })
		}
	}()
	return consumer.Close
}

func (f franz) committed(group, _ string) (any, error) {
	wanted := kmsg.NewOffsetFetchRequestGroup()
	wanted.Group = group
	response, err := ask[*kmsg.OffsetFetchResponse](f, &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{wanted}})
	if err != nil {
		return nil, err
	}
	var sum int64
	for _, topic := range response.Groups[0].Topics {
		for _, partition := range topic.Partitions {
			sum += partition.Offset
		}
	}
	return sum, kerr.ErrorForCode(response.Groups[0].ErrorCode)
}

// groupState also checks that the group uses the protocol that its name ends with.
func (f franz) groupState(group string) (any, error) {
	response, err := ask[*kmsg.ListGroupsResponse](f, kmsg.NewPtrListGroupsRequest())
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(response.Groups, func(g kmsg.ListGroupsResponseGroup) bool {
		return g.Group == group && strings.HasSuffix(group, strings.ToLower(g.GroupType))
	})
	if at < 0 {
		return nil, errors.New("the group is not listed with its protocol")
	}
	return response.Groups[at].GroupState, nil
}

func (f franz) deleteGroup(group string) error {
	response := must(ask[*kmsg.DeleteGroupsResponse](f, &kmsg.DeleteGroupsRequest{Groups: []string{group}}))
	return kerr.ErrorForCode(response.Groups[0].ErrorCode)
}

// franzVersion reports the release for which tools such as KMinion take the broker.
func franzVersion(r run) {
	r.step("guess", func() (any, error) {
		request := &kmsg.ApiVersionsRequest{ClientSoftwareName: "compat", ClientSoftwareVersion: "1"}
		return kversion.FromApiVersionsResponse(must(ask[*kmsg.ApiVersionsResponse](newFranz(r).(franz), request))).VersionGuess(), nil
	})
}
