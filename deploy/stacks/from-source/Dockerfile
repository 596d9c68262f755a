ARG BASE=busybox
FROM $BASE
ARG GREETING=Hello
COPY index.html /www/
RUN sed -i "s/GREETING/$GREETING/" /www/index.html
EXPOSE 80
CMD ["httpd", "-f", "-p", "80", "-h", "/www"]
