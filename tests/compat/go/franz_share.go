package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// franzShare releases the first record of each partition once, rejects the second and accepts the others.
func franzShare(r run) {
	f, group := newFranz(r).(franz), r.name("g")
	earliest := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: "share.auto.offset.reset", Value: kmsg.StringPtr("earliest")}
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group}
	resource.Configs = append(resource.Configs, earliest)
	request := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}}
	check(kerr.ErrorForCode(must(ask[*kmsg.IncrementalAlterConfigsResponse](f, request)).Resources[0].ErrorCode))
	jobs := topic(r, f, "t", 3)
	take := func(count int) (any, error) {
		must(sendOnce(f, "zstd", jobs, numbered(3, 3)...))
		member := f.open(kgo.ShareGroup(group), kgo.ConsumeTopics(jobs))
		defer member.Close()
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		var seen []string
		for len(seen) < count && ctx.Err() == nil {
			member.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
				seen = append(seen, fmt.Sprintf("%d:%d#%d", record.Partition, record.Offset, record.DeliveryCount()))
				switch {
				case record.Offset == 0 && record.DeliveryCount() == 1:
					record.Ack(kgo.AckRelease)
				case record.Offset == 1:
					record.Ack(kgo.AckReject)
				default:
					record.Ack(kgo.AckAccept)
				}
			})
			check(member.FlushAcks(ctx))
		}
		slices.Sort(seen)
		return seen, ctx.Err()
	}
	r.step("release, reject and accept", func() (any, error) { return take(12) })
	r.step("the next member gets only new records", func() (any, error) { return take(9) })
	r.step("delete the group", eventually(nil, func() (any, error) { return nil, f.deleteGroup(group) }))
}
