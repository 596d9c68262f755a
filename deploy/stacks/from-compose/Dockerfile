ARG BUSYBOX=busybox:musl
ARG POSTGRES=postgres:17

FROM $BUSYBOX AS server

# The database's image has psql.
FROM $POSTGRES
COPY --from=server /bin/busybox /app/busybox
COPY schema.sql /app/
COPY index.cgi /app/www/cgi-bin/
RUN chmod -R a+rX /app && chmod a+x /app/www/cgi-bin/index.cgi
USER postgres
CMD ["/app/busybox", "httpd", "-f", "-p", "8080", "-h", "/app/www"]
