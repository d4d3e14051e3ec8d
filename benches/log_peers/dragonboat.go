package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"strconv"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"
)

var (
	oneShard = flag.Bool("one-shard", false, "dragonboat: one log and one worker serve all groups")
	listen   = flag.String("listen", "", "dragonboat: where the node listens, if a proxy has its address")
	usesTan  = flag.Bool("tan", false, "dragonboat: the logs are in Tan instead of Pebble")
)

// A state that does nothing, because the store's plain log has none.
type noState struct{}

func (noState) Update(statemachine.Entry) (statemachine.Result, error) {
	return statemachine.Result{}, nil
}

func (noState) Lookup(any) (any, error) { return nil, nil }

func (noState) SaveSnapshot(io.Writer, statemachine.ISnapshotFileCollection, <-chan struct{}) error {
	return nil
}

func (noState) RecoverFromSnapshot(io.Reader, []statemachine.SnapshotFile, <-chan struct{}) error {
	return nil
}

func (noState) Close() error { return nil }

// Starts one of three nodes, with a Raft group for each partition. Node 1 takes all leaderships.
func startDragonboat(arguments []string) writeFunc {
	for _, name := range []string{"raft", "rsm", "transport", "dragonboat", "logdb", "tan"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	id := must(strconv.ParseUint(arguments[0], 10, 64))
	members := map[uint64]string{1: arguments[2], 2: arguments[3], 3: arguments[4]}

	expert := config.GetDefaultExpertConfig()
	if *oneShard {
		expert.LogDB.Shards, expert.Engine.ExecShards = 1, 1
	}
	if *usesTan {
		expert.LogDBFactory = tan.Factory
	}
	host := must(dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir: arguments[1], RaftAddress: members[id], ListenAddress: *listen, RTTMillisecond: 200, Expert: expert,
	}))

	create := func(uint64, uint64) statemachine.IStateMachine { return noState{} }
	for group := range uint64(partitionCount) {
		settings := config.Config{ReplicaID: id, ShardID: group + 1, ElectionRTT: 20, HeartbeatRTT: 2, CheckQuorum: true}
		check(host.StartReplica(members, false, create, settings))
	}
	if id == 1 {
		eventually(func() error { return takeLeaderships(host) })
	}

	// Without a session, dragonboat detects no retries, and so does less than the store.
	return func(partition int, entry []byte) error {
		limit, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		_, err := host.SyncPropose(limit, host.GetNoOPSession(uint64(partition)+1), entry)
		return err
	}
}

func takeLeaderships(host *dragonboat.NodeHost) (err error) {
	for group := range uint64(partitionCount) {
		if leader, _, isKnown, _ := host.GetLeaderID(group + 1); !isKnown || leader != 1 {
			err = fmt.Errorf("node 1 does not lead group %d: %v", group+1, host.RequestLeaderTransfer(group+1, 1))
		}
	}
	return err
}
