package main

import (
	"context"
	"time"

	"github.com/IBM/sarama"
)

func (s saramaClient) readCommitted() client {
	s.isolation = sarama.ReadCommitted
	return s
}

// committedOffsetAt shapes its own request, because the library's call has no isolation level.
func (s saramaClient) committedOffsetAt(topic string, at time.Time) (any, error) {
	request := &sarama.OffsetRequest{Version: 4, IsolationLevel: sarama.ReadCommitted}
	request.AddBlock(topic, 0, at.UnixMilli(), 1)
	response, err := must(s.client.Leader(topic, 0)).GetAvailableOffsets(request)
	if err != nil {
		return nil, err
	}
	found := response.GetBlock(topic, 0)
	return found.Offset, saramaError(found.Err)
}

func saramaError(code sarama.KError) error {
	if code == sarama.ErrNoError {
		return nil
	}
	return code
}

type saramaTransactor struct{ saramaProducer }

func (s saramaClient) newTransactor(id string, limit time.Duration) (transactor, error) {
	config := saramaConfig()
	config.Producer.Transaction.ID = id
	config.Producer.Transaction.Timeout = limit
	config.Producer.Transaction.Retry.Max = 200
	producer, err := sarama.NewSyncProducer(s.brokers, config)
	return saramaTransactor{saramaProducer{producer}}, err
}

func (t saramaTransactor) send(topic string, records ...record) (int64, error) {
	if t.TxnStatus()&sarama.ProducerTxnFlagInTransaction == 0 {
		if err := t.BeginTxn(); err != nil {
			return 0, err
		}
	}
	return t.saramaProducer.send(topic, records...)
}

func (t saramaTransactor) end(commit bool) error {
	if commit {
		return t.CommitTxn()
	}
	return t.AbortTxn()
}

// stableOffset asks with require_stable.
func (s saramaClient) stableOffset(group, topic string) (any, error) {
	request := &sarama.OffsetFetchRequest{Version: 7, ConsumerGroup: group, RequireStable: true}
	request.AddPartition(topic, 0)
	response, err := must(s.client.Coordinator(group)).FetchOffset(request)
	if err != nil {
		return nil, err
	}
	found := response.GetBlock(topic, 0)
	return found.Offset, saramaError(found.Err)
}

// saramaSession calls its function once the member owns a partition, and then ends the session.
type saramaSession func(sarama.ConsumerGroupSession)

func (saramaSession) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaSession) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (f saramaSession) ConsumeClaim(session sarama.ConsumerGroupSession, _ sarama.ConsumerGroupClaim) error {
	f(session)
	return nil
}

func (s saramaClient) offsetSteps(_, input, output string) {
	// A refusal may be fatal for the producer, so each transaction has a new one.
	advance := func(offset int64, member sarama.ConsumerGroupMetadata, commit bool) call {
		return func() (any, error) {
			t, err := s.newTransactor(input, unhurried)
			if err != nil {
				return nil, err
			}
			defer t.close()
			written, err := write(t, output, "v", int(offset))
			if err == nil {
				err = t.(saramaTransactor).AddOffsetsToTxnWithGroupMetadata(map[string][]*sarama.PartitionOffsetMetadata{input: {{Offset: offset}}}, &member)
			}
			if err != nil {
				return nil, err
			}
			return written, t.end(commit)
		}
	}
	stable := func() (any, error) { return s.stableOffset(input, input) }
	consumer := must(sarama.NewConsumerGroup(s.brokers, input, saramaConfig()))
	defer consumer.Close()
	check(consumer.Consume(context.Background(), []string{input}, saramaSession(func(session sarama.ConsumerGroupSession) {
		member := *sarama.NewConsumerGroupMetadataFromSession(session, input, nil)
		stale, unknown := member, member
		stale.GenerationID--
		unknown.MemberID = "nobody"
		s.step("commit", advance(1, member, true))
		s.step("abort", advance(2, member, false))
		s.refused("stale member", advance(2, stale, true))
		s.refused("unknown member", advance(2, unknown, true))
		s.step("stable offset", eventually(1, stable))
		s.step("no member", advance(3, *sarama.NewConsumerGroupMetadata(input), true))
		s.step("last offset", eventually(3, stable))
	})))
	s.step("output", func() (any, error) { return show(s.readCommitted().read(output, 8, large)) })
}
