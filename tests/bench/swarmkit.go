// SwarmKit's scheduler on the workload of tests/bench/scheduler.py, which runs this program for each size.
//
// Uses an in-memory store without Raft. All nodes are ready, and every third has the plugin that the tasks need. All
// tasks are created in one transaction, and timing runs from its commit until a watcher has seen each one assigned.
//
// Built by tools/swarmkit.sh.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"syscall"
	"time"

	"github.com/docker/swarmkit/api"
	"github.com/docker/swarmkit/manager/scheduler"
	"github.com/docker/swarmkit/manager/state"
	"github.com/docker/swarmkit/manager/state/store"
)

const plugin = "network"

func node(number int) *api.Node {
	made := &api.Node{
		ID:          fmt.Sprintf("node%d", number),
		Status:      api.NodeStatus{State: api.NodeStatus_READY},
		Description: &api.NodeDescription{Engine: &api.EngineDescription{}},
	}
	if number%3 == 0 {
		made.Description.Engine.Plugins = []api.PluginDescription{{Type: "Network", Name: plugin}}
	}
	return made
}

// task returns a pending task. Tasks with the same service and spec version are placed as a group, others singly.
func task(number, group int, plain bool) *api.Task {
	made := &api.Task{
		ID:           fmt.Sprintf("task%d", number),
		DesiredState: api.TaskStateRunning,
		Status:       api.TaskStatus{State: api.TaskStatePending},
	}
	if group > 1 {
		made.ServiceID, made.SpecVersion = fmt.Sprintf("service%d", number/group), &api.Version{Index: 1}
	}
	if !plain {
		network := &api.Network{ID: plugin, DriverState: &api.Driver{Name: plugin}}
		made.Networks = []*api.NetworkAttachment{{Network: network}}
	}
	return made
}

// processor returns the CPU time of all threads, including the garbage collector.
func processor() time.Duration {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		log.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

func main() {
	nodes := flag.Int("nodes", 5000, "number of nodes")
	tasks := flag.Int("tasks", 100000, "number of tasks")
	group := flag.Int("group", 1000, "tasks per service; 1 creates tasks without a service")
	plain := flag.Bool("plain", false, "tasks need no plugin")
	flag.Parse()

	memory := store.NewMemoryStore(nil)
	heard, _ := state.Watch(memory.WatchQueue(), api.EventUpdateTask{})
	go scheduler.New(memory).Run(context.Background())
	commit := func(fill func(tx store.Tx) error) {
		if err := memory.Update(fill); err != nil {
			log.Fatal(err)
		}
	}
	commit(func(tx store.Tx) error {
		for number := 0; number < *nodes; number++ {
			if err := store.CreateNode(tx, node(number)); err != nil {
				return err
			}
		}
		return store.CreateTask(tx, task(-1, 1, true)) // once it is placed, the scheduler is ready and knows the nodes
	})
	<-heard

	var began time.Time
	var before time.Duration
	commit(func(tx store.Tx) error {
		for number := 0; number < *tasks; number++ {
			if err := store.CreateTask(tx, task(number, *group, *plain)); err != nil {
				return err
			}
		}
		began, before = time.Now(), processor()
		return nil
	})
	for number := 0; number < *tasks; number++ {
		if placed := (<-heard).(api.EventUpdateTask).Task; placed.Status.State != api.TaskStateAssigned {
			log.Fatalf("%s was not placed: %s", placed.ID, placed.Status.Err)
		}
	}
	fmt.Printf(`{"seconds": %f, "processor": %f}`+"\n", time.Since(began).Seconds(), (processor() - before).Seconds())
}
