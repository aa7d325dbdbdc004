FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /www/cgi-bin && ln -s /shop /www/cgi-bin/index.cgi && touch /www/health /www/admin
ENTRYPOINT ["/shop"]
COPY shop release /
