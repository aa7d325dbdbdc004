# Deploys the Compose project `shop` from main, and a preview for each pull request. Copy it to .github/workflows.
#
# Repository variables:
#   GANTRY_RELEASES, GANTRY_VERSION   where clusterctl is downloaded, and the cluster's version
# The secret CLUSTERCTL_CONTEXT, in two environments:
#   production (limit it to main)     clusterctl contexts share deploy --name ci --group /shop --via ADDRESS
#   preview                           clusterctl contexts share deploy --name previews --group '/shop-pr-*' --via ADDRESS
# Production's variables are in the cluster (clusterctl compose env). A preview gets the secret PREVIEW_ENV, if you set it, as its .env.
# If the project needs secret files that are not in Git, let a script prepare-preview make them, as examples/shop does.
# If ADDRESS is ssh://USER@HOST, also the secrets SSH_KEY and SSH_KNOWN_HOSTS. The account needs no sudo.
name: deploy

on:
  push:
    branches: [main]
  pull_request:
    types: [opened, reopened, synchronize, closed]

permissions:
  contents: read

concurrency: deploy-${{ github.event.number || 'production' }}

defaults:
  run:
    shell: bash

jobs:
  deploy:
    # Forks get no secrets.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    environment: ${{ github.event_name == 'push' && 'production' || 'preview' }}
    env:
      CLUSTERCTL_CONTEXT: ${{ secrets.CLUSTERCTL_CONTEXT }}
      PREVIEW: shop-pr-${{ github.event.number }}
    steps:
      - uses: actions/checkout@v4
        if: github.event.action != 'closed'
      - name: Install clusterctl
        env:
          GANTRY_RELEASES: ${{ vars.GANTRY_RELEASES }}
          GANTRY_VERSION: ${{ vars.GANTRY_VERSION }}
          GANTRY_INSTALL_DIR: ${{ runner.temp }}/bin
        run: |
          curl -fsSL "$GANTRY_RELEASES/download/v$GANTRY_VERSION/install.sh" | sh
          echo "$GANTRY_INSTALL_DIR" >> "$GITHUB_PATH"
      - name: Set up SSH
        env:
          SSH_KEY: ${{ secrets.SSH_KEY }}
          SSH_KNOWN_HOSTS: ${{ secrets.SSH_KNOWN_HOSTS }}
        run: |
          [ -n "$SSH_KEY" ] || exit 0
          umask 077
          mkdir -p ~/.ssh
          echo "$SSH_KEY" > ~/.ssh/deploy_key
          echo "IdentityFile ~/.ssh/deploy_key" >> ~/.ssh/config
          echo "$SSH_KNOWN_HOSTS" >> ~/.ssh/known_hosts
      - name: Deploy
        if: github.event_name == 'push'
        run: clusterctl compose -p shop up --build --watch-visitors 1m --message="$(git log -1 --format=%s)"
      - name: Deploy the preview
        if: github.event_name == 'pull_request' && github.event.action != 'closed'
        env:
          PREVIEW_ENV: ${{ secrets.PREVIEW_ENV }}
        run: |
          [ -z "$PREVIEW_ENV" ] || printf '%s\n' "$PREVIEW_ENV" > .env
          [ ! -x prepare-preview ] || ./prepare-preview "$PREVIEW"
          clusterctl compose -p "$PREVIEW" up --build --expires 3d -o json | jq -r '.urls[]' >> "$GITHUB_STEP_SUMMARY"
      - name: Remove the preview
        if: github.event.action == 'closed'
        run: clusterctl compose -p "$PREVIEW" down --volumes
