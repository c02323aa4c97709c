package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (f franz) readCommitted() client {
	f.isolation = 1
	return f
}

type franzTransactor struct {
	franzProducer
	open bool
}

func (f franz) newTransactor(id string, limit time.Duration) (transactor, error) {
	p := franzProducer{f.open(kgo.TransactionalID(id), kgo.TransactionTimeout(limit), kgo.UnknownTopicRetries(-1))}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	_, _, err := p.ProducerID(ctx)
	return &franzTransactor{franzProducer: p}, err
}

func (t *franzTransactor) send(topic string, records ...record) (int64, error) {
	if !t.open {
		if err := t.BeginTransaction(); err != nil {
			return 0, err
		}
		t.open = true
	}
	return t.franzProducer.send(topic, records...)
}

func (t *franzTransactor) end(commit bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	t.open = false
	return t.EndTransaction(ctx, kgo.TransactionEndTry(commit))
}

// stableOffset asks with require_stable.
func (f franz) stableOffset(group string) (any, error) {
	wanted := kmsg.NewOffsetFetchRequestGroup()
	wanted.Group = group
	response, err := ask[*kmsg.OffsetFetchResponse](f, &kmsg.OffsetFetchRequest{RequireStable: true, Groups: []kmsg.OffsetFetchRequestGroup{wanted}})
	if err != nil || len(response.Groups[0].Topics) == 0 {
		return nil, err
	}
	found := response.Groups[0].Topics[0].Partitions[0]
	return found.Offset, kerr.ErrorForCode(found.ErrorCode)
}

func (f franz) offsetSteps(protocol, input, output string) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*patience)
	defer cancel()
	options := []kgo.Opt{kgo.SeedBrokers(f.brokers...), kgo.TransactionalID(input), kgo.ConsumerGroup(input), kgo.ConsumeTopics(input),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(250 * time.Millisecond), kgo.UnknownTopicRetries(-1)}
	if protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	session := must(kgo.NewGroupTransactSession(options...))
	defer session.Close()
	copyOne := func(ctx context.Context, commit kgo.TransactionEndTry) call {
		return func() (any, error) {
			fetches := session.PollRecords(ctx, 1)
			check(fetches.Err())
			check(session.Begin())
			read := fetches.Records()[0]
			must(write(franzProducer{session.Client()}, output, string(read.Value), 0))
			committed, err := session.End(ctx, commit)
			return []any{read.Offset, committed}, err
		}
	}
	stable := func() (any, error) { return f.stableOffset(input) }
	f.step(protocol+" commit", copyOne(ctx, kgo.TryCommit))
	f.step(protocol+" abort", copyOne(ctx, kgo.TryAbort))
	f.step(protocol+" stale member", copyOne(kgo.PreTxnCommitFnContext(ctx, func(request *kmsg.TxnOffsetCommitRequest) error {
		request.Generation--
		return nil
	}), kgo.TryCommit))
	f.step(protocol+" stable offset", eventually(1, stable))
	f.step(protocol+" no member", copyOne(kgo.PreTxnCommitFnContext(ctx, func(request *kmsg.TxnOffsetCommitRequest) error {
		request.Generation, request.MemberID = -1, ""
		return nil
	}), kgo.TryCommit))
	f.step(protocol+" last offset", eventually(2, stable))
	f.step(protocol+" output", func() (any, error) { return show(f.readCommitted().read(output, 6, large)) })
}
