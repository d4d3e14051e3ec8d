# The manifests and their guides on a one-node cluster; see checks/interop/README.md. The runner's image includes kind.
name: Kubernetes

on:
  schedule:
    - cron: "23 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Build the images
        run: |
          docker build --file deploy/Dockerfile --tag registry.example.com/quorate:1 .
          docker build --file examples/tenant_service/Dockerfile --tag registry.example.com/tenant-service:1 .
          docker builder prune --all --force
      - name: Start Kubernetes
        run: |
          kind create cluster --name quorate --wait 5m
          kind load docker-image --name quorate registry.example.com/quorate:1 registry.example.com/tenant-service:1
      - name: Start MinIO
        working-directory: ${{ runner.temp }}
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix ./minio --override-channels --channel conda-forge minio-server=2025.01.20.14.49.07
          gateway=$(docker inspect --format '{{.NetworkSettings.Networks.kind.Gateway}}' quorate-control-plane)
          mkdir -p objects/tenants
          MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD=only-for-tests minio/bin/minio server --address "$gateway:9000" objects >minio.log 2>&1 &
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors "http://$gateway:9000/minio/health/cluster"
          printf '%s\n' "AWS_ENDPOINT=http://$gateway:9000" AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=only-for-tests >s3.env
      - run: checks/interop/run --only kubernetes,kubernetes-tenants --context kind-quorate --storage s3://tenants --s3-env "$RUNNER_TEMP/s3.env"
