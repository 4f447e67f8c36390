// Command reconciler applies a file of manifests at an interval, with the library and the options of Flux's kustomize-controller.
//
//	reconciler FILE NAMESPACE INTERVAL
//
// It reads the file anew each time, and prints what it did to each object. KUBECONFIG names the cluster.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/fluxcd/cli-utils/pkg/kstatus/polling"
	"github.com/fluxcd/pkg/ssa"
	"github.com/fluxcd/pkg/ssa/normalize"
	"github.com/fluxcd/pkg/ssa/utils"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

func main() {
	interval, err := time.ParseDuration(os.Args[3])
	check(err)
	config, err := clientcmd.BuildConfigFromFlags("", os.Getenv("KUBECONFIG"))
	check(err)
	cluster, err := client.New(config, client.Options{})
	check(err)

	owner := ssa.Owner{Field: "kustomize-controller", Group: "kustomize.toolkit.fluxcd.io"}
	poller := polling.NewStatusPoller(cluster, cluster.RESTMapper(), polling.Options{})
	manager := ssa.NewResourceManager(cluster, poller, owner)

	for ; ; time.Sleep(interval) {
		if err := reconcile(manager, os.Args[1], os.Args[2]); err != nil {
			fmt.Println("failed:", err)
		}
	}
}

func reconcile(manager *ssa.ResourceManager, file, namespace string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	objects, err := utils.ReadObjects(bytes.NewReader(text))
	if err != nil {
		return err
	}
	for _, object := range objects {
		// An unknown kind has its definition in this file, and counts as namespaced.
		if isNamespaced, err := manager.Client().IsObjectNamespaced(object); isNamespaced || err != nil {
			object.SetNamespace(namespace)
		}
	}
	if err := normalize.UnstructuredList(objects); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	changes, err := manager.ApplyAllStaged(ctx, objects, ssa.DefaultApplyOptions())
	if err != nil {
		return err
	}
	fmt.Println(changes)
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
